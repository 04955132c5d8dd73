-- Operations on 32 bits, as the library "bit" has them: results are signed.

local abs, floor, format, frexp, sub = math.abs, math.floor, string.format, math.frexp, string.sub
local error, select, tonumber, type = error, select, tonumber, type

local ALL = 2 ^ 32

-- Results for each pair of four bits.
local AND, OR, XOR = {}, {}, {}
for a = 0, 15 do
  for b = 0, 15 do
    local both, either, one, place = 0, 0, 0, 1
    for bit = 0, 3 do
      local x, y = floor(a / place) % 2, floor(b / place) % 2
      both = both + x * y * place
      one = one + (x + y) % 2 * place
      place = place * 2
    end
    either = both + one
    AND[a * 16 + b], OR[a * 16 + b], XOR[a * 16 + b] = both, either, one
  end
end

-- The nearest integer modulo 2^32, halves to even; 0 for NaN and infinity.
local function unsigned(number, place, name)
  local found = tonumber(number)
  if not found then
    error(format("bad argument #%d to '%s' (number expected, got %s)", place, name, type(number)))
  end
  -- The lowest bits of this sum are those of the integer.
  local sum = found + 2 ^ 52 + 2 ^ 51
  return sum - sum == 0 and abs((frexp(sum))) * 2 ^ 53 % ALL or 0
end

local function signed(number)
  return number >= 2 ^ 31 and number - ALL or number
end

local function folded(name, results)
  return function(first, ...)
    local found = unsigned(first, 1, name)
    for number = 1, select("#", ...) do
      local other = unsigned((select(number, ...)), number + 1, name)
      local left, right, combined, place = found, other, 0, 1
      for _ = 1, 8 do
        combined = combined + results[left % 16 * 16 + right % 16] * place
        left, right, place = floor(left / 16), floor(right / 16), place * 16
      end
      found = combined
    end
    return signed(found)
  end
end

local function shift_left(number, count)
  return number * 2 ^ count % ALL
end

local function shift_right(number, count)
  return floor(number / 2 ^ count)
end

local bit = {
  band = folded("band", AND),
  bor = folded("bor", OR),
  bxor = folded("bxor", XOR),
}

function bit.tobit(x)
  return signed(unsigned(x, 1, "tobit"))
end

function bit.bnot(x)
  return signed(ALL - 1 - unsigned(x, 1, "bnot"))
end

function bit.lshift(x, n)
  return signed(shift_left(unsigned(x, 1, "lshift"), unsigned(n, 2, "lshift") % 32))
end

function bit.rshift(x, n)
  return signed(shift_right(unsigned(x, 1, "rshift"), unsigned(n, 2, "rshift") % 32))
end

function bit.arshift(x, n)
  return floor(signed(unsigned(x, 1, "arshift")) / 2 ^ (unsigned(n, 2, "arshift") % 32))
end

function bit.rol(x, n)
  local number, count = unsigned(x, 1, "rol"), unsigned(n, 2, "rol") % 32
  return signed(shift_left(number, count) + shift_right(number, 32 - count))
end

function bit.ror(x, n)
  return bit.rol(unsigned(x, 1, "ror"), 32 - unsigned(n, 2, "ror") % 32)
end

function bit.bswap(x)
  local number, found = unsigned(x, 1, "bswap"), 0
  for _ = 1, 4 do
    found = found * 256 + number % 256
    number = floor(number / 256)
  end
  return signed(found)
end

function bit.tohex(x, ...)
  local digits = select("#", ...) > 0 and signed(unsigned((...), 2, "tohex")) or 8
  local found = format(digits < 0 and "%08X" or "%08x", unsigned(x, 1, "tohex"))
  local count = digits < 0 and -digits or digits
  return count >= 8 and found or sub(found, 9 - count)
end

return bit
