-- ARGV: a database, or '' for the connection's own; a cursor; a pattern. The SELECT does not outlast the script.
if ARGV[1] ~= '' then redis.call('SELECT', ARGV[1]) end
return redis.call('SCAN', ARGV[2], 'MATCH', ARGV[3], 'COUNT', 1000, 'TYPE', 'string')
