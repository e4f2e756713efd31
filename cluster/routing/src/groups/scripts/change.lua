-- Writes records. ARGV from [2] on, by threes: a slot, the epoch that its record has to have now (0: there is none; *: any
-- that is lower than the new one), the new record. Gives the life, the version, and the slots that were written.
local written = {}
for at = 2, #ARGV, 3 do
  local slot, expected, record = ARGV[at], ARGV[at + 1], ARGV[at + 2]
  local epoch = string.match(redis.call('HGET', slots, slot) or '0', '^%d+')
  if epoch == expected
    or expected == '*' and tonumber(string.match(record, '^%d+')) > tonumber(epoch) then
    redis.call('HSET', slots, slot, record)
    written[#written + 1] = slot
  end
end
if #written > 0 then
  version = redis.call('HINCRBY', state, 'version', 1)
  copy_records()
end
return { life, version, written }
