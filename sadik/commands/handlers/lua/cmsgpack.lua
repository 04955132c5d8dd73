-- MessagePack, compatible with the library "cmsgpack" in Redis.

local struct = (...).struct

local byte, char, sub = string.byte, string.char, string.sub
local concat, floor, huge, ldexp = table.concat, math.floor, math.huge, math.ldexp
local error, pairs, select, type, unpack = error, pairs, select, type, unpack
local pack_number, unpack_number = struct.pack, struct.unpack

local NESTING_MAX = 16

-- A mark, and a whole number from 0 to 2^32 - 1 in 1, 2 or 4 bytes. "struct" would take ten times as long.
local function marked(mark, number, size)
  if size == 1 then
    return char(mark, number)
  end
  local low = number % 65536
  if size == 2 then
    return char(mark, floor(low / 256), low % 256)
  end
  local high = (number - low) / 65536
  return char(mark, floor(high / 256), high % 256, floor(low / 256), low % 256)
end

-- A head for a length: in one byte with a few bits for it, or behind a mark for each number of bytes.
local function head(length, short, short_max, marks)
  if length <= short_max then
    return char(short + length)
  elseif length >= 2 ^ 32 then
    error("value is too long for MessagePack")
  end
  local size = length < 256 and marks[1] and 1 or length < 65536 and 2 or 4
  return marked(marks[size], length, size)
end

local TEXT = { [1] = 0xD9, [2] = 0xDA, [4] = 0xDB }
local ARRAY = { [2] = 0xDC, [4] = 0xDD }
local MAP = { [2] = 0xDE, [4] = 0xDF }

local function write_number(value)
  if value == floor(value) and value >= -2 ^ 63 and value < 2 ^ 63 then
    if value >= 2 ^ 32 then
      return marked(0xCF, floor(value / 2 ^ 32), 4) .. sub(marked(0, value % 2 ^ 32, 4), 2)
    elseif value >= 65536 then
      return marked(0xCE, value, 4)
    elseif value >= 256 then
      return marked(0xCD, value, 2)
    elseif value >= 128 then
      return marked(0xCC, value, 1)
    elseif value >= -32 then
      return char(value % 256)
    elseif value >= -128 then
      return marked(0xD0, value + 256, 1)
    elseif value >= -32768 then
      return marked(0xD1, value + 65536, 2)
    elseif value >= -2 ^ 31 then
      return marked(0xD2, value + 2 ^ 32, 4)
    end
    return "\211" .. pack_number(">i8", value)
  end
  local short = pack_number(">f", value)
  if unpack_number(">f", short) == value then
    return "\202" .. short
  end
  return "\203" .. pack_number(">d", value)
end

-- The length of a table with the keys 1 to n, else nil.
local function array_length(value)
  local count, last = 0, 0
  for key in pairs(value) do
    if type(key) ~= "number" or key < 1 or key ~= floor(key) then
      return nil
    end
    count, last = count + 1, key > last and key or last
  end
  return count == last and count or nil
end

local function write(value, out, depth)
  local kind = type(value)
  if kind == "string" then
    out[#out + 1] = head(#value, 0xA0, 31, TEXT) .. value
  elseif kind == "number" then
    out[#out + 1] = write_number(value)
  elseif kind == "boolean" then
    out[#out + 1] = value and "\195" or "\194"
  elseif kind ~= "table" or depth == NESTING_MAX then
    out[#out + 1] = "\192"
  else
    local length = array_length(value)
    if length then
      out[#out + 1] = head(length, 0x90, 15, ARRAY)
      for number = 1, length do
        write(value[number], out, depth + 1)
      end
      return
    end
    local count = 0
    for _ in pairs(value) do
      count = count + 1
    end
    out[#out + 1] = head(count, 0x80, 15, MAP)
    for key, item in pairs(value) do
      write(key, out, depth + 1)
      write(item, out, depth + 1)
    end
  end
end

local cmsgpack = { _NAME = "cmsgpack", _VERSION = "lua-cmsgpack 0.4.0" }

function cmsgpack.pack(...)
  if select("#", ...) == 0 then
    error("bad argument #0 to 'pack' (MessagePack pack needs input.)")
  end
  local out = {}
  for number = 1, select("#", ...) do
    write((select(number, ...)), out, 0)
  end
  return concat(out)
end

-- The format behind each mark: the size of a number, or the size of a length and the type that it measures.
local NUMBER_SIZES = {
  [0xCA] = 4, [0xCB] = 8, [0xCC] = 1, [0xCD] = 2, [0xCE] = 4, [0xCF] = 8, [0xD0] = 1, [0xD1] = 2, [0xD2] = 4, [0xD3] = 8,
}
local LENGTHS = {
  [0xC4] = { 1, "text" }, [0xC5] = { 2, "text" }, [0xC6] = { 4, "text" },
  [0xD9] = { 1, "text" }, [0xDA] = { 2, "text" }, [0xDB] = { 4, "text" },
  [0xDC] = { 2, "array" }, [0xDD] = { 4, "array" }, [0xDE] = { 2, "map" }, [0xDF] = { 4, "map" },
}

local function short_of()
  error("Missing bytes in input.")
end

-- The number without a sign in the bytes behind the mark at a place.
local function read_unsigned(text, at, size)
  if at + size > #text then
    short_of()
  end
  local a, b, c, d = byte(text, at + 1, at + size)
  if size <= 2 then
    return b and a * 256 + b or a
  end
  return ((a * 256 + b) * 256 + c) * 256 + d
end

-- Libraries in JavaScript send each time in milliseconds as a double.
local function read_double(text, at)
  local high, low = read_unsigned(text, at, 4), read_unsigned(text, at + 4, 4)
  local exponent = floor(high / 2 ^ 20) % 2048
  if exponent == 0 or exponent == 2047 then
    return (unpack_number(">d", text, at + 1))
  end
  local size = ldexp((high % 2 ^ 20 + 2 ^ 20) * 2 ^ 32 + low, exponent - 1075)
  return high < 2 ^ 31 and size or -size
end

local function read_number(text, at, mark, size)
  if mark == 0xCB then
    return read_double(text, at)
  elseif size == 8 then
    -- Both halves are exact, so the number is rounded once. Redis reads a sign in unsigned numbers, too.
    local high = read_unsigned(text, at, 4)
    return (high < 2 ^ 31 and high or high - 2 ^ 32) * 2 ^ 32 + read_unsigned(text, at + 4, 4)
  end
  local number = read_unsigned(text, at, size)
  if mark == 0xCA then
    return (unpack_number(">f", text, at + 1))
  end
  return mark >= 0xD0 and byte(text, at + 1) > 127 and number - 256 ^ size or number
end

-- The value that begins at a place, and the place behind it.
local function read(text, at)
  local mark, length, kind = byte(text, at), nil, nil
  if not mark then
    short_of()
  elseif mark < 0x80 then
    return mark, at + 1
  elseif mark < 0x90 then
    length, kind = mark - 0x80, "map"
  elseif mark < 0xA0 then
    length, kind = mark - 0x90, "array"
  elseif mark < 0xC0 then
    length, kind = mark - 0xA0, "text"
  elseif mark == 0xC0 then
    return nil, at + 1
  elseif mark == 0xC2 or mark == 0xC3 then
    return mark == 0xC3, at + 1
  elseif mark >= 0xE0 then
    return mark - 256, at + 1
  elseif NUMBER_SIZES[mark] then
    local size = NUMBER_SIZES[mark]
    return read_number(text, at, mark, size), at + 1 + size
  elseif LENGTHS[mark] then
    local size = LENGTHS[mark][1]
    length, kind, at = read_unsigned(text, at, size), LENGTHS[mark][2], at + size
  else
    error("Bad data format in input.")
  end
  if kind == "text" then
    if at + length > #text then
      short_of()
    end
    return sub(text, at + 1, at + length), at + 1 + length
  end
  local found, key, value = {}, nil, nil
  at = at + 1
  for number = 1, length do
    key = number
    if kind == "map" then
      key, at = read(text, at)
    end
    value, at = read(text, at)
    if key ~= nil then
      found[key] = value
    end
  end
  return found, at
end

local function read_all(name, text, limit, at)
  if type(text) ~= "string" and type(text) ~= "number" then
    error("bad argument #1 to '" .. name .. "' (string expected, got " .. type(text) .. ")")
  end
  text = text .. ""
  local found, count = {}, 0
  while at <= #text and count < limit do
    count = count + 1
    found[count], at = read(text, at)
  end
  return found, count, at <= #text and at - 1 or -1
end

function cmsgpack.unpack(text)
  local found, count = read_all("unpack", text, huge, 1)
  return unpack(found, 1, count)
end

function cmsgpack.unpack_limit(text, limit, offset)
  local found, count, left = read_all("unpack_limit", text, limit, (offset or 0) + 1)
  return left, unpack(found, 1, count)
end

function cmsgpack.unpack_one(text, offset)
  return cmsgpack.unpack_limit(text, 1, offset)
end

return cmsgpack
