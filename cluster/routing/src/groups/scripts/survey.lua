-- Whether every proxy with a lease has a version of the table in force. ARGV[2]: the life in which that version was seen.
-- [3]: the version. Gives how many do not have it (-1: the table has begun another life), and the ids of all.
if refusal then
  return { err = refusal }
end
if ARGV[2] ~= life then
  return { -1, {} }
end
local waiting, ids = 0, {}
if now < tonumber(redis.call('HGET', state, 'trusted')) then
  waiting = 1
end
for _, holder in ipairs(holders()) do
  ids[#ids + 1] = holder[1]
  if holder[2] < tonumber(ARGV[3]) then
    waiting = waiting + 1
  end
end
return { waiting, ids }
