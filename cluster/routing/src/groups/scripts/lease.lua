-- Renews a proxy's lease. ARGV[2]: its id. [3]: the life in which it last saw this table. [4]: the version that all of it has
-- in force. [5]: the version it knows. [6]: mover if it would move slots away from here, gone if it ends, else guest.
-- Gives the life, the version, whether it is to move slots, and the slots' records if it does not know this version.
local id, in_force, known = ARGV[2], ARGV[4], tonumber(ARGV[5])
if ARGV[3] ~= life then
  in_force, known = '0', -1
end
local is_mover = 0
if not refusal then
  if redis.call('HEXISTS', leases, id) == 0 then
    holders()
  end
  if ARGV[6] == 'gone' then
    redis.call('HDEL', leases, id)
  else
    redis.call('HSET', leases, id, after_lease() .. ' ' .. in_force)
    redis.call('HSET', state, 'granted', now)
  end
  local mover, ends = redis.call('HGET', state, 'mover'), redis.call('HGET', state, 'mover_ends')
  if not mover or mover == id or now >= tonumber(ends) then
    if ARGV[6] == 'mover' then
      redis.call('HSET', state, 'mover', id, 'mover_ends', after_lease())
      is_mover = 1
    elseif mover then
      redis.call('HDEL', state, 'mover', 'mover_ends')
    end
  end
end
local records = {}
if version ~= known then
  records = redis.call('HGETALL', slots)
end
return { life, version, is_mover, records }
