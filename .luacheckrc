-- The globals of a script in Redis 6.2, the oldest supported server. There is no `io`, `os`, `print` or `require`.
stds.redis = {
  read_globals = {
    'KEYS', 'ARGV', 'redis', 'bit', 'cjson', 'cmsgpack', 'struct',
    'math', 'string', 'table',
    'assert', 'error', 'getmetatable', 'ipairs', 'next', 'pairs', 'pcall', 'rawequal', 'rawget', 'rawset', 'select',
    'setmetatable', 'tonumber', 'tostring', 'type', 'unpack', 'xpcall',
  },
}
std = 'redis'
codes = true

-- The scripts that follow a library file use its names.
files['core/src/scripts/lib'] = { ignore = { '211' } }
-- The model broker sets up the environment of scripts, with all of Lua.
files['model'] = { std = '+lua51' }
