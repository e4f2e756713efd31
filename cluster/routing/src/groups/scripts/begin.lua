-- Comes before each of the scripts here. KEYS: the slots' records, the proxies' leases, the rest of what is known.
-- ARGV[1]: how long a lease lasts, in milliseconds.
local slots, leases, state = KEYS[1], KEYS[2], KEYS[3]
-- A node whose memory is full refuses only a script's first write, and not one that cannot grow anything.
local refusal = redis.pcall('HDEL', leases, '')
refusal = type(refusal) == 'table' and refusal.err
local time = redis.call('TIME')
local now = time[1] * 1000 + math.floor(time[2] / 1000)
local function after_lease()
  return string.format('%.0f', now + ARGV[1])
end
local run = string.match(redis.call('INFO', 'server'), 'run_id:(%w+)')
local is_new = redis.call('HGET', state, 'run') ~= run
local is_quiet = now - (redis.call('HGET', state, 'granted') or 0) > 2000
if refusal then
  -- A node that takes no writes for a while keeps its table as it is, and nothing changes there for as long as a lease lasts
  -- once it takes them again, since it finds that none was noted for so long: until then, leases need no note.
  local is_passing = string.find(refusal, 'MISCONF') or string.find(refusal, 'NOREPLICAS')
  if is_new or not is_quiet or not is_passing then
    return { err = refusal }
  end
elseif is_new then
  -- Another process, or one that has lost all: leases may be missing here that proxies still trust in.
  redis.call('DEL', leases)
  redis.call('HSET', state, 'run', run, 'life', run .. ':' .. time[1] .. '.' .. time[2],
    'trusted', after_lease(), 'granted', now)
elseif is_quiet or redis.call('HLEN', leases) == 0 then
  -- The leases may have been evicted while their proxies still rely on them.
  redis.call('HSET', state, 'trusted', after_lease(), 'granted', now)
end
local life = redis.call('HGET', state, 'life')
local version = tonumber(redis.call('HGET', state, 'version') or 0)
-- A node may evict any of these keys, so the state holds a copy of the records. Each key is read
-- on every call, which keeps it recently used.
local function copy_records()
  redis.call('HSET', state, 'copy', table.concat(redis.call('HGETALL', slots), ','), 'copied', version)
end
if not refusal then
  if redis.call('HLEN', slots) == 0 then
    local copy = redis.call('HGET', state, 'copy')
    if copy then
      for slot, record in string.gmatch(copy, '([^,]+),([^,]+)') do
        redis.call('HSET', slots, slot, record)
      end
      -- Earlier releases do not update the copy. A new version makes the proxies check it.
      version = redis.call('HINCRBY', state, 'version', 1)
    end
  elseif tonumber(redis.call('HGET', state, 'copied') or -1) ~= version then
    copy_records()
  end
end
-- The proxies whose leases hold, with the table version that each has in force. Forgets the other leases.
local function holders()
  local held, all = {}, redis.call('HGETALL', leases)
  for at = 1, #all, 2 do
    local ends, in_force = string.match(all[at + 1], '^(%d+) (%d+)$')
    if now < tonumber(ends) then
      held[#held + 1] = { all[at], tonumber(in_force) }
    else
      redis.call('HDEL', leases, all[at])
    end
  end
  return held
end
