"""The commands of Valkey 8.0 to 9.2, divided by whether the components' built-in `default` user may run them.

Source: `COMMAND LIST` and `ACL CAT`. `tests/dataplane/test_declared_users.py` compares the lists with real servers.
"""

from collections.abc import Mapping

_CATEGORIES = """
    @admin @all @bitmap @blocking @connection @dangerous @fast @geo @hash @hyperloglog @keyspace @list @pathhash
    @pubsub @read @scripting @set @slow @sortedset @stream @string @transaction @write
"""
_DEFAULT = """
    acl acl|cat acl|genpass acl|help acl|whoami append asking auth bitcount bitfield bitfield_ro bitop bitpos blmove
    blmpop blpop brpop brpoplpush bzmpop bzpopmax bzpopmin client client|caching client|capa client|getname
    client|getredir client|help client|id client|import-source client|info client|list client|no-touch client|reply
    client|setinfo client|setname client|tracking client|trackinginfo cluster clusterscan cluster|countkeysinslot
    cluster|getkeysinslot cluster|help cluster|info cluster|keyslot cluster|links cluster|myid cluster|myshardid
    cluster|nodes cluster|replicas cluster|shards cluster|slaves cluster|slot-stats cluster|slots command commandlog
    commandlog|help command|count command|docs command|getkeys command|getkeysandflags command|help command|info
    command|list config config|help copy dbsize decr decrby del delex delifeq discard dump echo eval eval_ro evalsha
    evalsha_ro exec exists expire expireat expiretime fcall fcall_ro flushall flushdb function function|delete
    function|dump function|flush function|help function|kill function|list function|load function|restore
    function|stats geoadd geodist geohash geopos georadius georadius_ro georadiusbymember georadiusbymember_ro
    geosearch geosearchstore get getbit getdel getex getrange getset hdel hello hexists hexpire hexpireat
    hexpiretime hget hgetall hgetdel hgetex hincrby hincrbyfloat hkeys hlen hmget hmset hotkeys hotkeys|help
    hpersist hpexpire hpexpireat hpexpiretime hpttl hrandfield hscan hset hsetex hsetnx hstrlen httl hvals incr
    incrby incrbyfloat increx info keys lastsave latency latency|help lcs lindex linsert llen lmove lmpop lolwut
    lpop lpos lpush lpushx lrange lrem lset ltrim memory memory|doctor memory|help memory|malloc-stats memory|purge
    memory|stats memory|usage mget module module|help module|list move mset msetex msetnx multi object
    object|encoding object|freq object|help object|idletime object|refcount persist pexpire pexpireat pexpiretime
    pfadd pfcount pfmerge phdel phget phgetall phmget phmset phpathcount phpathdel phpathexists phpathscan
    phprefixes phscan phset ping psetex psubscribe pttl publish pubsub pubsub|channels pubsub|help pubsub|numpat
    pubsub|numsub pubsub|shardchannels pubsub|shardnumsub punsubscribe quit randomkey readonly readwrite rename
    renamenx reset restore restore-asking role rpop rpoplpush rpush rpushx sadd scan scard script script|debug
    script|exists script|flush script|help script|kill script|load script|show sdiff sdiffstore select set setbit
    setex setnx setrange sinter sintercard sinterstore sismember slowlog slowlog|help smembers smismember smove sort
    sort_ro spop spublish srandmember srem sscan ssubscribe strlen subscribe substr sunion sunionstore sunsubscribe
    swapdb time touch ttl type unlink unsubscribe unwatch wait waitaof watch xack xackdel xadd xautoclaim xclaim
    xdel xdelex xgroup xgroup|create xgroup|createconsumer xgroup|delconsumer xgroup|destroy xgroup|help
    xgroup|setid xinfo xinfo|consumers xinfo|groups xinfo|help xinfo|stream xlen xpending xrange xread xreadgroup
    xrevrange xsetid xtrim zadd zcard zcount zdiff zdiffstore zincrby zinter zintercard zinterstore zlexcount zmpop
    zmscore zpopmax zpopmin zrandmember zrange zrangebylex zrangebyscore zrangestore zrank zrem zremrangebylex
    zremrangebyrank zremrangebyscore zrevrange zrevrangebylex zrevrangebyscore zrevrank zscan zscore zunion
    zunionstore
"""
_ADMIN_ONLY = """
    acl|delrole acl|deluser acl|digest acl|dryrun acl|getrole acl|getuser acl|list acl|load acl|log acl|roles
    acl|save acl|setrole acl|setuser acl|users bgrewriteaof bgsave cluster|addslots cluster|addslotsrange
    cluster|bumpepoch cluster|cancelslotmigrations cluster|count-failure-reports cluster|delslots
    cluster|delslotsrange cluster|failover cluster|flushslots cluster|forget cluster|getslotmigrations cluster|meet
    cluster|migrateslots cluster|replicate cluster|reset cluster|saveconfig cluster|set-config-epoch cluster|setslot
    cluster|syncslots commandlog|get commandlog|len commandlog|reset config|get config|info config|resetstat
    config|rewrite config|set debug failover hotkeys|get hotkeys|reset latency|doctor latency|graph
    latency|histogram latency|history latency|latest latency|reset module|load module|loadex module|unload monitor
    psync replconf replicaof save shutdown slaveof slowlog|get slowlog|len slowlog|reset sync
"""
_CONNECTION = ("client|kill", "client|no-evict", "client|pause", "client|unblock", "client|unpause")

CATEGORIES = frozenset(_CATEGORIES.split())
ADMIN_CATEGORIES = ("@admin", "@dangerous", "@slow")
#: The commands that `default` may run. A name such as `config` stands for the command without a subcommand.
DEFAULT_COMMANDS = frozenset(_DEFAULT.split())
#: All other commands, each with the categories that include it.
PRIVILEGED_COMMANDS: Mapping[str, tuple[str, ...]] = {
    **dict.fromkeys(_ADMIN_ONLY.split(), ADMIN_CATEGORIES),
    **dict.fromkeys(_CONNECTION, (*ADMIN_CATEGORIES, "@connection")),
    "cluster|flushslot": (*ADMIN_CATEGORIES, "@keyspace", "@write"),
    "migrate": ("@dangerous", "@slow", "@keyspace", "@write"),
    "pfdebug": (*ADMIN_CATEGORIES, "@hyperloglog", "@write"),
    "pfselftest": (*ADMIN_CATEGORIES, "@hyperloglog"),
}
