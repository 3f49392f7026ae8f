import io.lettuce.core.ClientOptions;
import io.lettuce.core.RedisClient;
import io.lettuce.core.RedisURI;
import io.lettuce.core.SslOptions;
import java.io.IOException;
import java.nio.file.Files;
import java.nio.file.Path;

/** Logs in with Lettuce and the connection Secret in a folder, writes a key, and prints its user. */
public class CertificateLogin {
  public static void main(String[] arguments) throws IOException {
    var secret = Path.of(arguments[0]);
    var port = Integer.parseInt(Files.readString(secret.resolve("port")));
    var uri = RedisURI.Builder.redis(Files.readString(secret.resolve("host")), port).withSsl(true).build();
    var tls = SslOptions.builder()
        .trustManager(secret.resolve("ca.crt").toFile())
        .keyManager(secret.resolve("tls.crt").toFile(), secret.resolve("tls.key").toFile(), null)
        .build();
    try (var client = RedisClient.create(uri)) {
      client.setOptions(ClientOptions.builder().sslOptions(tls).build());
      var commands = client.connect().sync();
      System.out.println(commands.set("key", "value") + " " + commands.aclWhoami());
    }
  }
}
