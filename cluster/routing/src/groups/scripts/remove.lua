-- Removes keys that have no business here. KEYS from [4] on: the keys. ARGV from [2] on, for each key: its slot, and the epoch
-- that the slot's record has to have now. Gives how many there were.
local removed = 0
for at = 4, #KEYS do
  local slot, epoch = ARGV[2 * at - 6], ARGV[2 * at - 5]
  if string.match(redis.call('HGET', slots, slot) or '0', '^%d+') == epoch then
    removed = removed + redis.call('UNLINK', KEYS[at])
  end
end
return removed
