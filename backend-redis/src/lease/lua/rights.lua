-- Makes every call that leases need once, so that nothing is changed: the key never exists outside this script.
-- KEYS: probe key. ARGV: probe channel; a second one asks for the calls of fenced values instead.
-- Answers a line for each call that failed: the command and the error. Then UNDECLARED, if a script may use only its KEYS.
local calls = ARGV[2] and {
  {'TYPE', KEYS[1]},
  {'HGET', KEYS[1], ''},
  {'HKEYS', KEYS[1]},
  {'HSET', KEYS[1], '', ''},
  {'DEL', KEYS[1]},
} or {
  {'TIME'},
  {'GET', KEYS[1]},
  {'GETRANGE', KEYS[1], '0', '0'},
  {'SET', KEYS[1], '', 'XX'},
  {'DEL', KEYS[1]},
  {'PEXPIRE', KEYS[1], '1'},
  {'PTTL', KEYS[1]},
  {'PUBLISH', ARGV[1], ''},
}
local failed = {}
for _, call in ipairs(calls) do
  local answer = redis.pcall(unpack(call))
  if type(answer) == 'table' and answer.err then
    failed[#failed + 1] = call[1] .. ' ' .. answer.err
  end
end
if type(redis.pcall('PTTL', KEYS[1] .. '?')) == 'table' then
  failed[#failed + 1] = 'UNDECLARED'
end
return failed
