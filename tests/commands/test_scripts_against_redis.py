"""Scripts reply byte for byte as in Redis, in RESP2 and RESP3. Skipped if Redis is not installed.

The replies are those of Redis 7.0. ``lua/test_scripts.py`` covers what 7.2 changed, such as number
formatting.
"""

from __future__ import annotations

import asyncio
import re
from collections.abc import Callable

import pytest

from tests.api.random_scripts import RandomScripts
from tests.api.resp_harness import REDIS_SERVER, Redis, encode_words
from tests.api.resp_node import running

pytest.importorskip("lupa.lua51")
pytestmark = [
    pytest.mark.deep,
    pytest.mark.skipif(REDIS_SERVER is None, reason="redis-server is not installed"),
]

SCRIPTS = [
    line
    for line in r"""
return 3.99
return -3.99
return 1e20
return {1, 2, {3, 'x', false, true}, nil, 5}
return {true, false, 'a', {}}
return true
return false
return nil
return
return function() end
return {double=3.5}
return {double=1/0}
return {map={a=1}}
return {set={a=true}}
return {big_number='123456789012345678901234567890'}
return {verbatim_string={format='txt', string='hello'}}
return {ok='fine'}
return {err='BAD thing'}
return {err='two\r\nlines'}
return {ok='two\r\nlines'}
return {{err='ERR inner'}, {ok='inner'}}
return redis.error_reply('BAD thing')
return redis.error_reply('-BAD thing')
return redis.error_reply('word')
return redis.status_reply('fine')
return redis.status_reply(1)
return redis.error_reply({})
return redis.sha1hex('')
return redis.sha1hex('hello')
return redis.sha1hex(5)
redis.setresp(3) return {true, false, {map={a=1}}, {double=2}}
redis.setresp(3) return redis.call('get', 'nokey')
redis.setresp(3) return redis.call('get', 'nokey') == nil
redis.setresp(3) return type(redis.call('config', 'get', 'x'))
redis.setresp(4)
return redis.call('set', KEYS[1], 'v')
return redis.call('set', KEYS[1], 'v').ok
return redis.call('get', 's')
return redis.call('get', 'nokey')
return redis.call('get', 'nokey') == false
return redis.call('mget', 's', 'nokey', 's')
return redis.call('exists', 's')
return {redis.call('get', 's'), redis.call('strlen', 's'), redis.call('ttl', 's')}
return redis.pcall('getrange', 's', 'x', 1)
return redis.pcall('getrange', 's', 'x', 1).err
local ok, err = pcall(redis.call, 'getrange', 's', 'x', 1) return {tostring(ok), err, type(err)}
local r = redis.call('getrange', 's', 'x', 1) return r
redis.call('set', KEYS[1], 3) return redis.call('get', KEYS[1])
redis.call('set', KEYS[1], 1e15) return redis.call('get', KEYS[1])
redis.call('set', KEYS[1], 2^53) return redis.call('get', KEYS[1])
local r = redis.call() return r
local r = redis.call('get', {}) return r
local r = redis.pcall('get', {}) return r
local r = redis.call('multi') return r
error('boom')
error({err='My error'})
error({err='MINE my error', other=1})
local x = nil return x.y
local x = 'a' return x + 1
x = 1
return x
return os
return _G.os
string.x = 1
_G.x = 1
return KEYS[1] .. ARGV[1] .. #KEYS .. #ARGV
return {KEYS, ARGV}
return KEYS[2]
return tostring(1e15) .. ' ' .. tostring(0.1) .. ' ' .. tostring(2^53) .. ' ' .. tostring(-0)
return 10 / 4 .. ''
return tonumber('0x10') .. tonumber('  12  ')
return tostring(tonumber('1e1x'))
return loadstring('return KEYS[1]')()
return {loadstring('return +')}
local f = load(function() return nil end) return type(f)
return {pcall(error, 'x')}
return {pcall(error, {err='ERR x'})}
return {xpcall(function() error('x', 0) end, function(e) return e .. '!' end)}
return {select('#', 1, 2, 3), select(2, 'a', 'b', 'c')}
return {unpack({1, 2, 3}, 2)}
return table.concat({1, 2, 'x'}, ',')
local t = {3, 1, 2} table.sort(t) return t
local t = {3, 1, 2} table.sort(t, function(a, b) return a > b end) return t
local t = {} table.insert(t, 'a') table.insert(t, 1, 'b') return {table.remove(t), #t, table.getn(t)}
return {string.find('hello world', 'o w')}
return {string.find('a.b', '.', 1, true)}
return {string.match('user:17', '(%a+):(%d+)')}
return {string.gsub('hello', 'l', {l='L'})}
local t = {} for k, v in string.gmatch('a=1, b=2', '(%w+)=(%w+)') do t[#t + 1] = k .. v end return t
return string.format('%5.2f|%-5s|%05d|%x|%q', 3.14159, 'ab', 42, 255, 'a"b')
return string.rep('ab', 3) .. string.rep('x', 0) .. string.rep('x', -1)
return {('x'):rep(3), ('abc'):upper(), ('abc'):sub(-2), #'abc', ('abc'):byte(1, -1)}
return string.char(0, 255, 10)
return string.reverse('abc')
return {math.floor(3.7), math.ceil(3.2), math.max(1, 5, 3), math.min(4, 2), math.abs(-3), math.fmod(7, 3)}
return {math.huge == 1/0, math.pi > 3}
return tostring(math.modf(3.5))
math.randomseed(7) return {tostring(math.random()), math.random(10), math.random(5, 9)}
return {pcall(cjson.decode, '"a\nb"')}
return {pcall(cjson.decode, '"a\\x"')}
return {pcall(cjson.decode, '"a\\u12"')}
return {err='word'}
return {pcall(cjson.decode, '01')}
return {pcall(cjson.decode, '[1}')}
return {pcall(cjson.decode, '{"a":1]')}
return {pcall(cjson.decode, 'nul')}
return {pcall(cjson.decode, '-')}
return cjson.decode('{"1":"a"}')['1']
return {pcall(cjson.decode, '{} {}')}
return {pcall(cjson.encode, {[true]=1})}
return {string.rep(5, 3), string.rep('5', '3')}
return bit.band('7', 3)
return {pcall(redis.sha1hex)}
return {pcall(error)}
return {pcall(unpack, {}, 1, 1e8)}
return cjson.encode({1,2,nil,4}) .. cjson.encode({n=1,1})
return cjson.encode(cjson.decode('[[],{}]'))
local c = coroutine.wrap(function(a) local b = coroutine.yield(a + 1) return b * 2 end) return {c(1), c(5)}
local c = coroutine.create(function(x) error(x) end) return {coroutine.resume(c, 'x'), coroutine.status(c)}
local c = coroutine.wrap(function() error('inside') end) return {pcall(c)}
return bit.band(0xFF, 0x0F) + bit.bor(1, 2) + bit.bxor(3, 1)
return {bit.bnot(0), bit.lshift(1, 31), bit.rshift(-1, 28), bit.arshift(-256, 4), bit.rol(0x12345678, 8)}
return {bit.ror(0x12345678, 8), bit.bswap(0x12345678), bit.tobit(2^32 + 5), bit.tobit(-1), bit.band(1.5, 7)}
return {bit.tohex(255), bit.tohex(255, 4), bit.tohex(255, -4), bit.tohex(-1)}
return cjson.encode({1, 2, 3})
return cjson.encode({})
return cjson.encode({a=1})
return cjson.encode({'a"b\\c/d\n\t\1\127é'})
return cjson.encode({1.5, 1e20, 0.1, -3, 1e15, 123456789012, 1/3})
return cjson.encode({true, false, cjson.null})
return cjson.encode({[1]=1, [3]=3})
return {pcall(cjson.encode, {[1]=1, [100]=3})}
return {pcall(cjson.encode, {1/0})}
return {pcall(cjson.encode, {print=function() end})}
return cjson.encode({[1.5]='a'})
return cjson.encode('text') .. cjson.encode(5) .. cjson.encode(true)
return cjson.decode('[1, 2.5, "x", true, false]')
return cjson.decode('{"a": {"b": [1, 2]}}').a.b
return cjson.decode('[null]')[1] == cjson.null
return cjson.decode('"a\\u00e9\\n\\ud83d\\ude00"')
return type(cjson.null)
return tostring(cjson.decode('1e3')) .. tostring(cjson.decode('-0.5'))
return {pcall(cjson.decode, '[1,2')}
return {pcall(cjson.decode, '{"a" 1}')}
return {pcall(cjson.decode, '{a:1}')}
return {pcall(cjson.decode, '')}
return {pcall(cjson.decode, '[1] x')}
return {pcall(cjson.decode, '"abc')}
return {pcall(cjson.decode, '[tru]')}
return {pcall(cjson.decode, '[1,]')}
return struct.pack('>I2i4hbB', 513, -2, 300, -1, 255)
return struct.pack('<I2i4hbBlL', 513, -2, 300, -1, 255, -5, 7)
return struct.pack('>dfd', 1.5, -0.1, 1e300) .. struct.pack('<d', 1/3)
return struct.pack('d', 0) .. struct.pack('f', 1e-40)
return struct.pack('!4 b i4 !8 b d', 1, 2, 3, 4)
return struct.pack('c3 s c0 x', 'abcdef', 'xyz', 'hello')
return {struct.unpack('>I2i4', struct.pack('>I2i4', 513, -2))}
return {struct.unpack('<b c0 s', '\3abcdef\0rest')}
return tostring(struct.unpack('>d', struct.pack('>d', 0.1)))
return tostring(struct.unpack('f', struct.pack('f', 0.1)))
return tostring(struct.unpack('d', struct.pack('d', 5e-324)))
return tostring(struct.unpack('d', struct.pack('d', -1/0)))
return {struct.unpack('I2', 'abcd', 3), struct.size('!8 b d'), struct.size('>I3h')}
return cmsgpack.pack(1, -1, 127, 128, 255, 256, 65535, 65536, 2^32, 2^40)
return cmsgpack.pack(-32, -33, -128, -129, -32769, -2^31 - 1)
return cmsgpack.pack(1.5, 0.1, 1e300, 'a', string.rep('b', 40), string.rep('c', 300), true, false, nil)
return cmsgpack.pack({1, 2, 3}) .. cmsgpack.pack({}) .. cmsgpack.pack({a=1}) .. cmsgpack.pack({[1]=1, [3]=3})
return #cmsgpack.pack((function() local t = {} for i = 1, 20 do t = {t} end return t end)())
return {cmsgpack.unpack(cmsgpack.pack(1, 'a', {1, 2}, -500, 70000))}
return cmsgpack.unpack(cmsgpack.pack({a={b={5, 6}}})).a.b
return tostring(cmsgpack.unpack(cmsgpack.pack(0.1)))
return {cmsgpack.unpack_one(cmsgpack.pack(1, 2, 3))}
return {cmsgpack.unpack_limit(cmsgpack.pack(1, 2, 3), 2, 1)}
return {pcall(cmsgpack.unpack, '\147\1')}
return {pcall(cmsgpack.unpack, '\193')}
return redis.REPL_ALL + redis.LOG_WARNING + redis.LOG_DEBUG
return redis.log(redis.LOG_DEBUG, 'x')
return {pcall(redis.log, 9, 'x')}
return {pcall(redis.log, 1)}
return redis.replicate_commands()
return type(redis.REDIS_VERSION)
return _VERSION
return 1 +
return 'a\0b'
return 'unclosed
return {err=''}
return {err=' '}
return {err=' a'}
return {err='a  b'}
return {ok=''}
return redis.error_reply('')
return redis.error_reply('-')
return redis.error_reply(' ')
return redis.error_reply(' x')
return redis.error_reply('-ERR')
return redis.error_reply('--x y')
return redis.pcall('nosuch')
return {'a', {err=''}}
error({err=''})
error('')
error()
error(5)
error(true)
error({err='X y', source='a', line=4})
error({err='X y', source='a', line='b'})
error({err='X y', ignore_error_stats_update=true})
redis.call('DEL', 's') redis.call('SADD', 's', 'a') return redis.call('SCARD', 's')
return redis.pcall('SCARD', 's')
return redis.pcall('ZRANGE', 's', 0, -1)
return redis.pcall('HGETALL', 's')
return redis.pcall('SMEMBERS', 's')
return redis.pcall('ZPOPMIN', 's')
return {redis.pcall('HGETALL', 's'), 1}
return redis.call('HGETALL', 's')
return redis.pcall('SADD', 's', 'a')
redis.call(1)
redis.call(1.5, 2)
return redis.acl_check_cmd('get', 'x')
return redis.acl_check_cmd('nosuch', 'x')
return redis.acl_check_cmd('get')
return redis.acl_check_cmd()
return redis.acl_check_cmd({})
return redis.acl_check_cmd('GET', 1)
return redis.acl_check_cmd('GET', 1, 2, 3)
return redis.pcall('ZMPOP', 1, 'z', 'MIN')
return redis.pcall('SMOVE', 's1', 's2', 'a')
return redis.pcall('ZPOPMIN', 'z')
return redis.pcall('ZRANGESTORE', 'zz', 'z', 0, -1)
return redis.pcall('ZUNIONSTORE', 'zz', 1, 'z')
return redis.pcall('ZINTERCARD', 1, 'z')
return redis.pcall('SINTERSTORE', 's3', 's1', 's2')
return redis.pcall('SINTERCARD', 2, 's1', 's2')
return type(redis.pcall('INFO'))
return redis.pcall('COMMAND', 'COUNT') > 5
return redis.pcall('MEMORY', 'USAGE', 'nokey')
return redis.pcall('SUBSCRIBE', 'a')
return redis.pcall('CONFIG', 'GET', 'x')
return redis.pcall('OBJECT', 'ENCODING', 'nokey')
return redis.pcall('SCRIPT', 'LOAD', 'x')
return redis.pcall('EVAL', 'return 1', 0)
return redis.pcall('nosuch', 'x')
return redis.pcall('get')
return redis.pcall('get', 1, 2)
return redis.pcall('config')
return redis.pcall('config', 'nosuch')
return redis.pcall('object', 'nosuch')
return redis.pcall('object', 'encoding')
return redis.pcall('set', 'k', 'v', 'nx', 'xx')
return redis.call('set', 'k', 'v', 'nx', 'xx')
return redis.call('nosuch', 'x')
return redis.call('get')
return redis.pcall('publish', 'c', 'm')
return pcall(redis.call, 'get')
local ok, e = pcall(function() local x = cjson.encode({1/0}) return x end) return e
local x = cjson.encode({1/0}) return x
local x = cjson.encode() return x
local x = cjson.encode(1, 2) return x
local x = cjson.decode() return x
local x = cjson.decode('x') return x
local x = cjson.decode({}) return x
return cjson.decode('x')
local x = struct.pack('q', 1) return x
local x = struct.pack('i', 'x') return x
local x = struct.unpack('i', 'x') return x
local x = cmsgpack.unpack('\193') return x
local x = cmsgpack.pack() return x
local x = bit.band() return x
local x = bit.band('x') return x
local x = bit.band({}) return x
local x = string.rep() return x
local x = string.format('%d', 'x') return x
local x = tonumber('10', 99) return x
local x = math.random(0) return x
local x = math.random(2, 1) return x
local x = math.random(1, 2, 3) return x
local x = redis.error_reply() return x
local x = redis.error_reply('a', 'b') return x
local x = redis.sha1hex() return x
local x = redis.sha1hex({}) return x
local x = redis.sha1hex(nil) return x
local x = redis.log() return x
local x = redis.log('x', 'y') return x
local x = redis.log('1', 'y') return x
local x = redis.log(1, {}) return x
local x = redis.setresp() return x
local x = redis.setresp('3') return redis.call('hgetall', 'x')
local x = redis.setresp(2.5) return x
local x = redis.setresp({}) return x
local x = redis.set_repl(9) return x
local x = redis.set_repl(redis.REPL_NONE) return x
local x = redis.set_repl({}) return x
local x = redis.breakpoint() return x
local x = redis.debug('x') return x
return redis.breakpoint()
return {redis.REPL_NONE, redis.REPL_AOF, redis.REPL_SLAVE, redis.REPL_REPLICA, redis.REPL_ALL}
return {redis.LOG_DEBUG, redis.LOG_VERBOSE, redis.LOG_NOTICE, redis.LOG_WARNING}
return redis.nosuch
return cjson.nosuch
return string.nosuch
return {tostring(redis.call == redis.call), type(redis.call), type(pcall), type(cjson.encode)}
return {getfenv ~= nil, setfenv ~= nil, newproxy ~= nil}
return {err='x', ok='y'}
return {ok='y', double=3}
return {double='3'}
return {double=3, map={a=1}}
return {big_number=5}
return {big_number='1\r2'}
return {verbatim_string={format='markdown', string='hello'}}
return {verbatim_string={format='m', string='hello'}}
return {verbatim_string={format='txt'}}
return {verbatim_string='x'}
return {map={1, 2}}
return {map=5}
return {set={a=false}}
return {set={'a'}}
return {1, 2, nil, 4}
return {nil, 2}
return {[1]=1, [2]=2, [4]=4}
return {{{}}, {{1}}}
return {1.9, -1.9, 0.5}
return 9007199254740993
return 1e30
return -1e30
return 0/0
return 1/0
return -1/0
return 'x', 'y'
return coroutine.create(function() end)
return cjson.null
return {1, function() end, 3}
return {1, cjson.null, 3}
redis.setresp(3) return {1, function() end, 3}
redis.setresp(3) return {1, cjson.null, true, false}
redis.setresp(3) return false
redis.setresp(3) return nil
redis.setresp(3) return {map={a=true}}
redis.setresp(3) redis.setresp(2) return {true, false}
redis.setresp(3) return redis.call('hgetall', 'nokey')
redis.setresp(3) return redis.call('zscore', 'nokey', 'a')
redis.setresp(3) return type(redis.call('zscore', 'nokey', 'a'))
local x = struct.unpack('q', 'x') return x
local x = struct.size('q') return x
local x = struct.size('s') return x
local x = struct.pack('i99', 1) return x
local x = struct.unpack('c0', 'x') return x
local x = struct.unpack('s', 'x') return x
local x = struct.unpack('i', 'xxxx', 9) return x
local x = struct.unpack('i', 'xxxx', 0) return x
local x = struct.pack() return x
local x = struct.pack(5) return x
return cjson.decode('0x10')
return tostring(cjson.decode('NaN'))
return tostring(cjson.decode('-nan'))
return tostring(cjson.decode('inf'))
return tostring(cjson.decode('[-Infinity]')[1])
return tostring(cjson.decode('0x1.8p3'))
return tostring(cjson.decode('+5'))
return tostring(cjson.decode('+x'))
return tostring(cjson.decode('007'))
return tostring(cjson.decode('5.'))
return tostring(cjson.decode('.5'))
return tostring(cjson.decode('-.5'))
return tostring(cjson.decode('1e5'))
return tostring(cjson.decode('1e'))
return tostring(cjson.decode('[1e]'))
return tostring(cjson.decode('0x'))
return tostring(cjson.decode('1 2'))
return tostring(cjson.decode('{"a":nano}'))
return tostring(cjson.decode('nul'))
return tostring(cjson.decode('nano'))
return tostring(cjson.decode('truex'))
return tostring(cjson.decode('[truex]'))
return tostring(cjson.decode('i'))
return tostring(cjson.decode('1\0x'))
return tostring(cjson.decode('\0x'))
return tostring(cjson.decode('a\0'))
return tostring(cjson.decode('"a\0b"'))
return tostring(cjson.decode('"\\ud800"'))
return tostring(cjson.decode('"\\udc00"'))
return tostring(cjson.decode('"\\ud800\\u0041"'))
return tostring(cjson.decode('"\\u00zz"'))
return tostring(cjson.decode('{"a":"\\q"}'))
return tostring(cjson.decode('{"\\q":1}'))
return tostring(cjson.decode('{"a":1 "b"}'))
return tostring(cjson.decode('{"a":1,}'))
return tostring(cjson.decode('{1:1}'))
return tostring(cjson.decode('[1 nan]'))
return tostring(cjson.decode('[1,,2]'))
return tostring(cjson.decode(string.rep('[', 1001)))
return tostring(cjson.decode(string.rep('{"a":', 1001)))
return cjson.encode(cjson.decode(string.rep('[', 1000) .. string.rep(']', 1000))) ~= nil
local t = {} for i = 1, 1000 do t = {t} end return cjson.encode(t)
return {cjson.encode_sparse_array()}
return {cjson.encode_sparse_array(true)}
return {cjson.encode_sparse_array(true, 3, 4), cjson.encode({[1]=1,[50]=2})}
return cjson.encode({[1]=1,[50]=2})
cjson.encode_sparse_array(true) return cjson.encode({[100]=2})
cjson.encode_sparse_array(true, 0) return cjson.encode({[12]=2})
cjson.encode_sparse_array(false, 1, 0) return cjson.encode({[2]=2})
return {cjson.encode_sparse_array('on', '5')}
return {cjson.encode_sparse_array(nil, nil, 7)}
return {cjson.encode_sparse_array(1)}
return {cjson.encode_sparse_array('x')}
return {cjson.encode_sparse_array(true, -1)}
return {cjson.encode_sparse_array(true, 'x')}
return {cjson.encode_sparse_array(true, {}, 1)}
return {cjson.encode_sparse_array(true, 1, 1, 1)}
return {cjson.encode_max_depth(), cjson.decode_max_depth(), cjson.encode_number_precision()}
return {cjson.encode_max_depth(2), cjson.encode({{1}})}
return {cjson.encode_max_depth(2), cjson.encode({{{1}}})}
return {cjson.decode_max_depth(2), cjson.decode('[[[1]]]')}
return cjson.encode_max_depth(0)
return cjson.encode_max_depth(1, 2)
return {cjson.encode_number_precision(3), cjson.encode(3.14159)}
return cjson.encode_number_precision(15)
return cjson.encode_number_precision(2.7)
return {cjson.encode_keep_buffer(), cjson.encode_keep_buffer(false), cjson.encode({1})}
return {cjson.encode_invalid_numbers(), cjson.encode_invalid_numbers('null'), cjson.encode({1/0, 0/0})}
return {cjson.encode_invalid_numbers(true), cjson.encode({1/0, 0/0, -1/0})}
return {cjson.encode_invalid_numbers('on'), cjson.encode_invalid_numbers('off'), cjson.encode({1})}
return {cjson.encode_invalid_numbers('x')}
return {cjson.encode_invalid_numbers({})}
return {cjson.decode_invalid_numbers(), cjson.decode_invalid_numbers(false), pcall(cjson.decode, '0x10')}
return {cjson.decode_invalid_numbers(false), pcall(cjson.decode, 'nan')}
return {cjson.decode_invalid_numbers(false), pcall(cjson.decode, '+1')}
return {cjson.decode_invalid_numbers(false), pcall(cjson.decode, '01')}
return {cjson.decode_invalid_numbers(false), pcall(cjson.decode, '-')}
return {cjson.decode_invalid_numbers(false), cjson.decode('-0.5')}
return {cjson.decode_invalid_numbers('null')}
local c = cjson.new() c.encode_max_depth(1) return {pcall(c.encode, {{1}})}
local c = cjson.new() c.encode_max_depth(1) return cjson.encode({{1}})
local c = cjson.new() return {type(c.new), c._NAME, c.null == cjson.null, c.encode({1})}
local c = cjson.new() c.x = 1 return c.x
return cjson.encode({[1.5]=1})
return cjson.encode({[-1]=1})
return cjson.encode({a={}, b={1}})
return cjson.encode({[0]=1})
return cjson.encode(nil)
return cjson.encode({1, nil, 3})
return cjson.encode(1e15) .. cjson.encode(123456789.123456789) .. cjson.encode(-0)
return tostring(cjson.null)
return {tostring(1e14), tostring(1e15), tostring(123456789012345), 2^53 .. ''}
return {10 % 3, -10 % 3, 7 / 2, 2 ^ 0.5 > 1.41}
return {#'é', ('x'):byte(), ('%d'):format(3.7)}
return tostring(nil) .. tostring(true)
return {string.format('%q', 'a\nb\0c"\\')}
return string.format('%s', nil)
return string.format('%d', '3')
return string.format('%s %s', 1)
return {string.format('%10.4f', 1/3), string.format('%+d', 5), string.format('%#x', 255)}
return {table.unpack}
return {table.pack}
return {math.floor(-0.5), math.ceil(-0.5)}
return {next({}), type(next)}
return {tonumber('ff', 16), tonumber('zz', 36), tonumber('8', 8), tonumber('1e2'), tonumber('0x')}
return {os}
return {os.clock()}
return {os.time()}
return redis.call('get', KEYS[2])
local t = setmetatable({}, {__call = function(self, a) return a end}) return t(5)
local t = setmetatable({}, {__tostring = function() return 'T' end}) return tostring(t)
return setmetatable('x', {})
local a <const> = 5 return a
return coroutine.wrap(function() return redis.call('get', 's') end)()
return {coroutine.resume(coroutine.create(function() return redis.call('nosuch') end))}
return {pcall(coroutine.wrap(function() error({err='ERR x'}) end))}
local ok, e = pcall(redis.call, 'nosuch') return {type(e), e}
local ok, e = xpcall(function() redis.call('nosuch') end, function(e) return e end) return {type(e), e}
local ok, e = xpcall(function() redis.call('nosuch') end, function(e) return type(e) end) return e
local ok, e = xpcall(function() error('x') end, function(e) return debug end) return e
assert(false, 'no')
assert(false)
assert(nil, {err='MY x'})
return redis.error_reply('a\nb')
return {err='a\nb\r\nc'}
return redis.status_reply('a\nb')
""".splitlines()
    if line
]


@pytest.mark.parametrize("protocol", [2, 3])
def test_scripts_answer_as_with_redis(redis_port: int, protocol: int) -> None:
    compare(redis_port, protocol, SCRIPTS, lambda reply: reply)


@pytest.mark.parametrize("protocol", [2, 3])
def test_random_scripts_answer_as_with_redis(redis_port: int, protocol: int) -> None:
    """Ignores memory addresses, and number formatting, which Redis 7.2 shortened."""
    scripts = RandomScripts(protocol)
    drawn = [draw() for _ in range(200) for draw in (scripts.of_functions, scripts.of_commands)]
    compare(redis_port, protocol, drawn, without_details)


def without_details(reply: bytes) -> bytes:
    reply = re.sub(rb"0x[0-9a-f]{6,}|\$\d+", b"", reply)
    return re.sub(rb"-?\d+(\.\d+)?(e[+-]\d+)?", lambda number: repr(float(number[0])).encode(), reply)


def compare(port: int, protocol: int, scripts: list[str], reduced: Callable[[bytes], bytes]) -> None:
    """Run each script on Redis and on Sadik, with three missing keys and one existing key."""
    redis = Redis(port)
    assert b"redis_version:7.0." in redis("INFO", "server")
    redis("HELLO", str(protocol))
    differing: list[str] = []

    async def scenario() -> None:
        async with running() as world:
            client = world.connect()
            await client.call(b"HELLO", b"%d" % protocol)
            for script in scripts:
                # In Redis, cjson settings outlive a script.
                redis("SCRIPT", "FLUSH", "SYNC")
                for words in (("FLUSHALL",), ("SET", "s", "some text")):
                    redis(*words)
                    await client.call(*(word.encode() for word in words))
                words = encode_words(("EVAL", script, 3, "key", "other", "third", "argument"))
                expected, found = redis(*words), await client.call(*words)
                if reduced(found) != reduced(expected):
                    differing.append(f"{script}\n    Sadik {found!r}\n    Redis {expected!r}")

    asyncio.run(scenario())
    redis.close()
    assert not differing, "\n".join(differing)
