-- Reads the list of readers for clients. Follows readers.lua.

-- A login without HGET, which only takes exclusive leases, sees the readers as one holder.
local function lines_of(key, record, path)
  local page = redis.pcall('HGET', key, string.sub(record, 3, 34) .. path)
  return string.gmatch(type(page) == 'string' and page or '', LINE)
end

-- A reader in the form of a record, for clients to read.
local function as_record(record, owner, text)
  return '1H' .. owner .. string.sub(record, 35, 55) .. string.sub(text, 10) .. ' '
end

-- The holder that others are told of, with the record's time left. Among readers it is the longest, or nobody if only the
-- line `000` is live.
local function shown(key, record)
  local id, text, latest, clock = '', '', 0, nil
  while is_shared(record) and #id < 32 do
    local path = id
    latest = 0
    for _, other, expiry, rest in lines_of(key, record, path) do
      if other == '000' then
        clock = redis.call('TIME')
      elseif tonumber(expiry) > latest then
        id, latest, text = other, tonumber(expiry), rest
      end
    end
    if #id <= #path then
      break
    end
  end
  if clock and latest <= clock[1] * 1000 + math.floor(clock[2] / 1000) then
    return '${KEPT}' .. string.sub(record, 35, 68)
  end
  return #id == 32 and as_record(record, id, text) or record
end

-- Owner, time left and text of each live reader.
local function all_readers(key, record, time_ms, path, found)
  for _, id, expiry, text in lines_of(key, record, path) do
    local left = expiry - time_ms
    if left > 0 and #id == 32 then
      found[#found + 1] = {id, left, text}
    elseif left > 0 and #id > #path then
      all_readers(key, record, time_ms, id, found)
    end
  end
  return found
end
