import io.lettuce.core.RedisURI;
import io.lettuce.core.cluster.api.sync.RedisClusterCommands;
import io.lettuce.core.pubsub.RedisPubSubAdapter;
import io.lettuce.core.pubsub.StatefulRedisPubSubConnection;
import java.io.File;
import java.nio.file.Files;
import java.time.Duration;
import java.util.*;
import java.util.concurrent.locks.LockSupport;
import java.util.function.*;
import redis.clients.jedis.*;
import redis.clients.jedis.executors.RetryableCommandExecutor;
import redis.clients.jedis.providers.*;

/** The loops that tests/clients/workload.py describes, with Lettuce or Jedis. */
public record Workload(String target, String key, Map<String, String> secret) {
  static final int PAUSE_MS = 200;

  // begin Lettuce
  static RedisURI uri(Map<String, String> secret) {
    if (!secret.containsKey("sentinel.nodes")) return RedisURI.create(secret.get("uri"));
    var uri = RedisURI.builder().withSentinelMasterId(secret.get("sentinel.master"));
    for (var node : secret.get("sentinel.nodes").split(","))
      uri.withSentinel(node.split(":")[0], Integer.parseInt(node.split(":")[1]), secret.get("sentinel.password"));
    return uri.withAuthentication(secret.get("username"), secret.get("password")).build();
  }
  // end

  // begin Jedis
  static UnifiedJedis connect(Map<String, String> secret) {
    var config = DefaultJedisClientConfig.builder().user(secret.get("username")).password(secret.get("password")).build();
    var address = HostAndPort.from(secret.get("host") + ":" + secret.get("port"));
    if (secret.containsKey("cluster.nodes"))
      return RedisClusterClient.builder().nodes(Set.of(address)).clientConfig(config).build();
    if (!secret.containsKey("sentinel.nodes"))
      return RedisClient.builder().hostAndPort(address).clientConfig(config).build();
    var sentinels = Arrays.stream(secret.get("sentinel.nodes").split(",")).map(HostAndPort::from).toList();
    return RedisSentinelClient.builder().masterName(secret.get("sentinel.master")).sentinels(Set.copyOf(sentinels))
        .sentinelClientConfig(DefaultJedisClientConfig.builder().password(secret.get("sentinel.password")).build())
        .clientConfig(config).build();
  }
  // end

  // begin Jedis+
  static UnifiedJedis connectWithRetries(Map<String, String> secret) {
    var config = DefaultJedisClientConfig.builder().user(secret.get("username")).password(secret.get("password"))
        .socketTimeoutMillis(5000).build();
    ConnectionProvider pool = !secret.containsKey("sentinel.nodes")
        ? new PooledConnectionProvider(HostAndPort.from(secret.get("host") + ":" + secret.get("port")), config)
        : new SentineledConnectionProvider(secret.get("sentinel.master"), config,
            Set.copyOf(Arrays.stream(secret.get("sentinel.nodes").split(",")).map(HostAndPort::from).toList()),
            DefaultJedisClientConfig.builder().password(secret.get("sentinel.password")).build());
    var retries = new RetryableCommandExecutor(pool, 10, Duration.ofSeconds(15));
    return RedisClient.builder().connectionProvider(pool).commandExecutor(retries).build();
  }
  // end

  void lettuce() {
    if (secret.containsKey("cluster.nodes")) {
      var client = io.lettuce.core.cluster.RedisClusterClient.create(uri(secret));
      lettuce(client.connect().sync(), client.connect().sync(), client.connectPubSub());
    } else {
      var client = io.lettuce.core.RedisClient.create(uri(secret));
      lettuce(client.connect().sync(), client.connect().sync(), client.connectPubSub());
    }
  }

  void lettuce(RedisClusterCommands<String, String> client, RedisClusterCommands<String, String> reader,
      StatefulRedisPubSubConnection<String, String> subscriber) {
    repeat("write", PAUSE_MS, number -> client.sadd(key + ":written:" + number % 16, "" + number));
    repeat("send", 10 * PAUSE_MS, number -> client.rpush(key, "" + number) + client.publish(key, "" + number));
    repeat("read", PAUSE_MS, number -> reader.blpop(1, key));
    subscriber.addListener(new RedisPubSubAdapter<>() {
      @Override
      public void message(String channel, String number) {
        report("subscribe", "ok " + number);
      }
    });
    subscriber.sync().subscribe(key);
  }

  void jedis() {
    var client = key.startsWith("Jedis+") ? connectWithRetries(secret) : connect(secret);
    repeat("write", PAUSE_MS, number -> client.sadd(key + ":written:" + number % 16, "" + number));
    repeat("send", 10 * PAUSE_MS, number -> client.rpush(key, "" + number) + client.publish(key, "" + number));
    repeat("read", PAUSE_MS, number -> client.blpop(1, key));
    repeat("subscribe", PAUSE_MS, ignored -> {
      client.subscribe(new JedisPubSub() {
        @Override
        public void onMessage(String channel, String number) {
          report("subscribe", "ok " + number);
        }
      }, key);
      return null;
    });
  }

  void repeat(String loop, int pauseMs, LongFunction<Object> step) {
    new Thread(() -> {
      for (; ; LockSupport.parkNanos(pauseMs * 1_000_000L)) {
        long number = System.currentTimeMillis();
        try {
          if (step.apply(number) != null) report(loop, "ok " + number);
        } catch (RuntimeException error) {
          report(loop, "error " + error.toString().replace('\n', ' '));
        }
      }
    }).start();
  }

  void report(String loop, String outcome) {
    System.out.println(System.currentTimeMillis() + " " + target + " " + loop + " " + outcome);
  }

  public static void main(String[] arguments) throws Exception {
    for (var path : List.of(arguments).subList(1, arguments.length)) {
      var folder = new File(path);
      var secret = new HashMap<String, String>();
      for (var file : folder.listFiles()) secret.put(file.getName(), Files.readString(file.toPath()));
      var workload = new Workload(folder.getName(), arguments[0] + ":" + folder.getName(), secret);
      if (arguments[0].startsWith("Lettuce")) workload.lettuce();
      else workload.jedis();
    }
  }
}
