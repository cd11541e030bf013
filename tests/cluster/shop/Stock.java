import com.sun.net.httpserver.HttpServer;
import java.lang.management.ManagementFactory;
import java.net.InetSocketAddress;
import java.nio.file.Files;
import java.nio.file.Path;

/** Answers with its configuration and the options of its runtime. */
public class Stock {
    public static void main(String[] arguments) throws Exception {
        var options = ManagementFactory.getRuntimeMXBean().getInputArguments();
        var page = (Files.readString(Path.of("greeting")) + " from java " + options).getBytes();
        var port = Integer.parseInt(System.getenv("SGRID_TARGET_PORT"));
        var server = HttpServer.create(new InetSocketAddress(System.getenv("SGRID_TARGET_HOST"), port), 0);
        server.createContext("/", exchange -> {
            exchange.sendResponseHeaders(200, page.length);
            exchange.getResponseBody().write(page);
            exchange.close();
        });
        server.start();
    }
}
