// The story of tests/system/test_redis_cluster_languages.py, for Jedis and Lettuce.
// Usage: java Story.java LIBRARY PORT [CA USER PASSWORD]

import io.lettuce.core.ReadFrom;
import io.lettuce.core.RedisURI;
import io.lettuce.core.ScriptOutputType;
import io.lettuce.core.cluster.ClusterClientOptions;
import io.lettuce.core.pubsub.RedisPubSubAdapter;
import redis.clients.jedis.DefaultJedisClientConfig;
import redis.clients.jedis.HostAndPort;
import redis.clients.jedis.JedisPubSub;

final String HOST = "127.0.0.1";
final String SCRIPT = "redis.call('set', KEYS[1], ARGV[1]) return redis.call('incr', KEYS[2])";
final String[] CART = {"{cart}:owner", "{cart}:items"};

void expect(Object found, String wanted) {
    if (!String.valueOf(found).equals(wanted)) {
        throw new AssertionError(found + " in place of " + wanted);
    }
}

TrustManagerFactory trust(String ca) throws Exception {
    var store = KeyStore.getInstance(KeyStore.getDefaultType());
    store.load(null);
    var certificate = CertificateFactory.getInstance("X.509").generateCertificate(new FileInputStream(ca));
    store.setCertificateEntry("ca", certificate);
    var factory = TrustManagerFactory.getInstance(TrustManagerFactory.getDefaultAlgorithm());
    factory.init(store);
    return factory;
}

BiConsumer<String, String> jedis(int port, String[] arguments) throws Exception {
    var config = DefaultJedisClientConfig.builder();
    if (arguments.length > 2) {
        var context = SSLContext.getInstance("TLS");
        context.init(null, trust(arguments[2]).getTrustManagers(), null);
        config.ssl(true).sslSocketFactory(context.getSocketFactory()).user(arguments[3]).password(arguments[4]);
    }
    var client = redis.clients.jedis.RedisClusterClient.builder()
        .nodes(Set.of(new HostAndPort(HOST, port))).clientConfig(config.build()).build();
    try (var pipeline = client.pipelined()) {
        for (int number = 0; number < 200; number++) {
            pipeline.set("text:" + number, "" + number);
        }
    }
    for (int number = 0; number < 200; number++) {
        expect(client.get("text:" + number), "" + number);
    }
    expect(client.scanIteration(50, "text:*").collect(new ArrayList<>()).size(), "200");
    expect(client.hset("hash", Map.of("a", "1", "b", "2")), "2");
    expect(client.sadd("set", "a", "b"), "2");
    expect(client.zadd("sorted", Map.of("b", 2.0, "a", 1.0)), "2");
    expect(client.zrange("sorted", 0, -1), "[a, b]");
    expect(client.eval(SCRIPT, List.of(CART), List.of("Ada")), "1");
    expect(client.mget(CART), "[Ada, 1]");
    client.subscribe(new JedisPubSub() {
        public void onSubscribe(String channel, int count) {
            client.publish("news", "hello");
        }

        public void onMessage(String channel, String text) {
            expect(text, "hello");
            unsubscribe();
        }
    }, "news");
    return client::set;
}

BiConsumer<String, String> lettuce(int port, String[] arguments) throws Exception {
    var address = RedisURI.builder().withHost(HOST).withPort(port).withTimeout(Duration.ofSeconds(5));
    var options = ClusterClientOptions.builder();
    if (arguments.length > 2) {
        address.withSsl(true).withAuthentication(arguments[3], arguments[4]);
        options.sslOptions(io.lettuce.core.SslOptions.builder().trustManager(trust(arguments[2])).build());
    }
    var cluster = io.lettuce.core.cluster.RedisClusterClient.create(address.build());
    cluster.setOptions(options.build());
    var connection = cluster.connect();
    var client = connection.sync();
    var reader = cluster.connect();
    reader.setReadFrom(ReadFrom.REPLICA_PREFERRED);
    var writes = new ArrayList<Future<String>>();
    for (int number = 0; number < 200; number++) {
        writes.add(connection.async().set("text:" + number, "" + number));
    }
    for (int number = 0; number < 200; number++) {
        expect(writes.get(number).get(), "OK");
        expect(reader.sync().get("text:" + number), "" + number);
    }
    expect(client.keys("text:*").size(), "200");
    expect(client.hset("hash", Map.of("a", "1", "b", "2")), "2");
    expect(client.sadd("set", "a", "b"), "2");
    expect(client.zadd("sorted", 2.0, "b", 1.0, "a"), "2");
    expect(client.zrange("sorted", 0, -1), "[a, b]");
    expect(client.<Long>eval(SCRIPT, ScriptOutputType.INTEGER, CART, "Ada"), "1");
    expect(client.mget(CART).get(0).getValue(), "Ada");
    var heard = new CompletableFuture<String>();
    var listener = cluster.connectPubSub();
    listener.addListener(new RedisPubSubAdapter<String, String>() {
        public void message(String channel, String text) {
            heard.complete(text);
        }
    });
    listener.sync().subscribe("news");
    client.publish("news", "hello");
    expect(heard.get(), "hello");
    return client::set;
}

void main(String[] arguments) throws Exception {
    int port = Integer.parseInt(arguments[1]);
    var set = arguments[0].equals("jedis") ? jedis(port, arguments) : lettuce(port, arguments);
    var end = CompletableFuture.runAsync(() -> {
        try {
            System.in.readAllBytes();
        } catch (IOException error) {
            error.printStackTrace();
        }
    });
    IO.println("ready");
    long failed = 0, pause = 0, last = System.currentTimeMillis();
    for (int number = 0; !end.isDone(); number++) {
        try {
            set.accept("key:" + number % 1000, "" + number);
            pause = Math.max(pause, System.currentTimeMillis() - last);
            last = System.currentTimeMillis();
        } catch (RuntimeException error) {
            failed++;
            System.err.println(error);
        }
    }
    System.out.printf("{\"failed\": %d, \"pause_ms\": %d}%n", failed, pause);
    System.exit(0);
}
