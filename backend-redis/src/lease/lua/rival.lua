-- The end of every attempt: `rival` is the key of the name's other kind, if the caller asks for it. If that key exists, the answer
-- is wrapped, so that an ordinary grant stays a token alone.
if rival and (type(answer) == 'string' or answer[1] == 'granted') and redis.call('PTTL', rival) ~= -2 then
  return {'rival', answer}
end
return answer
