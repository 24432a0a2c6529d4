-- Overlapping readers hold one record, which ends with a space. A hash lists them, in pages that form a tree by the first two
-- digits of their owner IDs, so that a change reads and writes three short pages. A page's field is the record's owner and those
-- digits: the list of an earlier record is never found. A line is a reader's owner or the digits of a page, the (latest)
-- expiry in ms since 1970, and for a reader a space, its fingerprint, and its own record from the time of the grant on.
-- The root's line `000` has no page. It keeps the name for readers that were forced out.
local LINE = '(\n(%x+) (%d+)([^\n]*))'

local function is_shared(record)
  return string.sub(record, -1) == ' '
end

-- The record for readers who continue `record`. Its owner follows from the first reader's secret one, and from the time in µs.
local function readers_record(record, owner, time)
  return '1H' .. string.sub(redis.sha1hex(owner .. time), 1, 32) .. string.sub(record, 35, 68) .. '${READERS_INFO} '
end

-- The change that lists `owner` until `ends`, or removes it if that is 0. It keeps its text if it has one, and expired lines go.
-- Writes nothing. Returns the time left of the longest reader, the fields and pages, and the owner's time left if it was listed.
-- Returns nil if the list is lost.
local function relist(key, record, owner, ends, text, time_ms, is_new)
  local group, id, pages, was_left = string.sub(record, 3, 34), owner, {}, nil
  for depth = 2, 0, -1 do
    local path, kept, latest = string.sub(owner, 1, depth), {}, ends
    local page = is_new and '' or redis.call('HGET', key, group .. path)
    if not page and depth == 0 then
      return nil
    end
    for line, other, expiry, rest in string.gmatch(page or '', LINE) do
      expiry = tonumber(expiry)
      if expiry > time_ms and other == owner then
        was_left, text = expiry - time_ms, rest
      elseif expiry > time_ms and other ~= id then
        kept[#kept + 1], latest = line, math.max(latest, expiry)
      end
    end
    if ends > 0 then
      kept[#kept + 1] = string.format('\n%s %.0f', id, ends) .. text
    end
    pages[5 - 2 * depth], pages[6 - 2 * depth] = group .. path, table.concat(kept)
    id, ends, text = path, latest, ''
  end
  return ends - time_ms, pages, was_left
end

-- PEXPIRE comes first: a server that is out of memory accepts HSET only from a script that has already written.
local function write_readers(lease, key, left, pages)
  left = string.format('%.0f', left)
  redis.call('PEXPIRE', lease, left)
  redis.call('HSET', key, unpack(pages))
  redis.call('PEXPIRE', key, left)
end

-- Gives a listed reader a new ttl. Returns whether it was listed.
local function renew_reader(lease, key, record, owner, ttl, time_ms)
  local left, pages, was_left = relist(key, record, owner, time_ms + ttl, '', time_ms)
  if was_left then
    write_readers(lease, key, left, pages)
  end
  return was_left
end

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
