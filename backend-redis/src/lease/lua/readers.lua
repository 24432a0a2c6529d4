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
  -- The digits stay beside each expiry, since printing a number is slow.
  local digits = ends > 0 and string.format('%.0f', ends)
  for depth = 2, 0, -1 do
    local path = string.sub(owner, 1, depth)
    local field, kept, own_digits = group .. path, {}, digits
    local page = is_new and '' or redis.call('HGET', key, field)
    if not page and depth == 0 then
      return nil
    end
    for line, other, written, rest in string.gmatch(page or '', LINE) do
      local expiry = written + 0
      if expiry > time_ms and other == owner then
        was_left, text = expiry - time_ms, rest
      elseif expiry > time_ms and other ~= id then
        kept[#kept + 1] = line
        if expiry > ends then
          ends, digits = expiry, written
        end
      end
    end
    kept[#kept + 1] = own_digits and '\n' .. id .. ' ' .. own_digits .. text or nil
    pages[5 - 2 * depth], pages[6 - 2 * depth] = field, table.concat(kept)
    id, text = path, ''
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
