-- Numbers and text as bytes, as the library "struct" has them with Redis. Little-endian and without padding, if
-- the format says nothing else.

local byte, char, find, lower, match = string.byte, string.char, string.find, string.lower, string.match
local rep, reverse, sub = string.rep, string.reverse, string.sub
local abs, floor, frexp, huge, ldexp, log = math.abs, math.floor, math.frexp, math.huge, math.ldexp, math.log
local concat, error, tonumber, type, unpack = table.concat, error, tonumber, type, unpack

local INTEGER_BYTES_MAX = 32
local SIZES = { b = 1, h = 2, i = 4, l = 8, t = 8, f = 4, d = 8 }
local FLOATS = { f = { 8, 23 }, d = { 11, 52 } } -- bits of exponent and fraction

local function integer_text(number, size)
  if number >= 2 ^ 64 then
    number = 0 -- Beyond 64 bits processors do the same.
  elseif number ~= number or number < -2 ^ 63 then
    number = 2 ^ 63
  end
  number = number < 0 and -floor(-number) or floor(number)
  local found = {}
  for place = 1, size do
    found[place] = char(place <= 8 and number % 256 or 0)
    number = floor(number / 256)
  end
  return concat(found)
end

-- Only the lower 64 bits count. Both halves are exact, so the number is rounded once.
local function integer_of(text, is_signed)
  local size = #text < 8 and #text or 8
  local high, low = 0, 0
  for place = size, 5, -1 do
    high = high * 256 + byte(text, place)
  end
  for place = size < 4 and size or 4, 1, -1 do
    low = low * 256 + byte(text, place)
  end
  if is_signed and byte(text, size) > 127 then
    high = high - 256 ^ (size - 4)
  end
  return high * 2 ^ 32 + low
end

local function float_text(number, exponent_bits, fraction_bits)
  local bias, sign = 2 ^ (exponent_bits - 1) - 1, (number < 0 or 1 / number < 0) and 1 or 0
  local size, exponent, fraction = abs(number), 0, 0
  if number ~= number then
    sign = find(number .. "", "^%-") and 1 or 0
    exponent, fraction = 2 * bias + 1, 2 ^ (fraction_bits - 1)
  elseif size == huge then
    exponent = 2 * bias + 1
  elseif size > 0 then
    local part, power = frexp(size)
    exponent = power - 1 + bias
    if exponent > 0 then
      fraction = (part * 2 - 1) * 2 ^ fraction_bits
    else -- Too small for the usual form.
      fraction, exponent = ldexp(size, bias - 1 + fraction_bits), 0
    end
    local low = floor(fraction)
    local rest = fraction - low
    fraction = (rest > 0.5 or (rest == 0.5 and low % 2 == 1)) and low + 1 or low
    if fraction == 2 ^ fraction_bits then
      exponent, fraction = exponent + 1, 0
    end
    if exponent > 2 * bias then
      exponent, fraction = 2 * bias + 1, 0
    end
  end
  -- In two parts: a double holds 53 bits.
  local low, high = fraction % 2 ^ 16, floor(fraction / 2 ^ 16)
  high = high + (exponent + sign * 2 ^ exponent_bits) * 2 ^ (fraction_bits - 16)
  return integer_text(low, 2) .. integer_text(high, (1 + exponent_bits + fraction_bits) / 8 - 2)
end

local function float_of(text, exponent_bits, fraction_bits)
  local low, high = integer_of(sub(text, 1, 2)), integer_of(sub(text, 3))
  local place = 2 ^ (fraction_bits - 16)
  local fraction, rest = high % place * 2 ^ 16 + low, floor(high / place)
  local exponent, sign = rest % 2 ^ exponent_bits, rest >= 2 ^ exponent_bits and -1 or 1
  local bias = 2 ^ (exponent_bits - 1) - 1
  if exponent == 2 * bias + 1 then
    return fraction == 0 and sign * huge or sign > 0 and abs(0 / 0) or -abs(0 / 0)
  elseif exponent == 0 then
    return sign * ldexp(fraction, 1 - bias - fraction_bits)
  end
  return sign * ldexp(fraction + 2 ^ fraction_bits, exponent - bias - fraction_bits)
end

local function wrong(number, name, text)
  error("bad argument #" .. number .. " to '" .. name .. "' (" .. text .. ")")
end

-- An argument as text.
local function text_of(value, number, name)
  if type(value) ~= "string" and type(value) ~= "number" then
    wrong(number, name, "string expected, got " .. type(value))
  end
  return value .. ""
end

local function number_of(value, number, name)
  return tonumber(value) or wrong(number, name, "number expected, got " .. type(value))
end

-- Calls `visit` with each option of a format: how many bytes come before it, its letter and size, and whether
-- numbers are big-endian. It gives the bytes up to the end of the option. `name` is that of the calling function.
local function walk(name, options, at, visit)
  options = text_of(options, 1, name)
  local place, is_big, alignment = 1, false, 1
  while place <= #options do
    local letter, digits = sub(options, place, place), nil
    place = place + 1
    if find(letter, "[!iIc]") then
      digits = match(options, "^%d+", place)
      place = place + (digits and #digits or 0)
    end
    if letter == ">" or letter == "<" then
      is_big = letter == ">"
    elseif letter == "!" then
      alignment = digits and tonumber(digits) or 8
      if alignment == 0 or alignment % 1 > 0 or 2 ^ floor(log(alignment) / log(2) + 0.5) ~= alignment then
        error("alignment " .. alignment .. " is not a power of 2")
      end
    elseif letter ~= " " then
      local size = SIZES[lower(letter)] or (letter == "c" or letter == "x") and 1
      if not size and letter ~= "s" and (name ~= "size" or find(letter, "%W")) then
        wrong(1, name, "invalid format option '" .. letter .. "'")
      end
      size = digits and tonumber(digits) or size or 0
      if lower(letter) == "i" and (size < 1 or size > INTEGER_BYTES_MAX) then
        error("integral size " .. size .. " is larger than limit of " .. INTEGER_BYTES_MAX)
      end
      local unit = find(letter, "[cxs]") and 1 or size < alignment and size or alignment
      at = visit(at + (unit > 1 and -at % unit or 0), letter, size, is_big)
    end
  end
  return at
end

local struct = {}

function struct.pack(options, ...)
  local values, used, found, length = { ... }, 0, {}, 0
  walk("pack", options, 0, function(at, letter, size, is_big)
    local text = "\0"
    if letter ~= "x" then
      used = used + 1
      local value = values[used]
      if letter == "s" or letter == "c" then
        value = text_of(value, used + 1, "pack")
        if #value < size then
          wrong(used + 2, "pack", "string too short")
        end
        text = letter == "s" and value .. "\0" or size == 0 and value or sub(value, 1, size)
      else
        local number, bits = number_of(value, used + 1, "pack"), FLOATS[letter]
        text = bits and float_text(number, bits[1], bits[2]) or integer_text(number, size)
        text = is_big and reverse(text) or text
      end
    end
    found[#found + 1] = rep("\0", at - length) .. text
    length = at + #text
    return length
  end)
  return concat(found)
end

function struct.unpack(options, data, first)
  local found, count = {}, 0
  options, data = text_of(options, 1, "unpack"), text_of(data, 2, "unpack")
  first = first == nil and 1 or floor(number_of(first, 3, "unpack"))
  if first == 0 then
    wrong(3, "unpack", "offset must be 1 or greater")
  elseif options ~= "" and (first < 0 or first > #data + 1) then
    wrong(2, "unpack", "data string too short")
  end
  local stop = walk("unpack", options, first - 1, function(at, letter, size, is_big)
    if letter == "c" and size == 0 then
      size = found[count]
      if type(size) ~= "number" then
        error("format 'c0' needs a previous size")
      end
      count = count - 1
    elseif letter == "s" then
      local last = find(data, "\0", at + 1, true)
      if not last then
        error("unfinished string in data")
      end
      count = count + 1
      found[count] = sub(data, at + 1, last - 1)
      return last
    end
    if at + size > #data then
      wrong(2, "unpack", "data string too short")
    end
    local text = sub(data, at + 1, at + size)
    if letter ~= "x" then
      count = count + 1
      if letter == "c" then
        found[count] = text
      else
        local bits = FLOATS[letter]
        text = is_big and reverse(text) or text
        found[count] = bits and float_of(text, bits[1], bits[2]) or integer_of(text, lower(letter) == letter)
      end
    end
    return at + size
  end)
  found[count + 1] = stop + 1
  return unpack(found, 1, count + 1)
end

function struct.size(options)
  return walk("size", options, 0, function(at, letter, size)
    if letter == "s" or (letter == "c" and size == 0) then
      wrong(1, "size", "option '" .. (letter == "s" and "s" or "c0") .. "' has no fixed size")
    end
    return at + size
  end)
end

return struct
