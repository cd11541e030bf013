// Usage: java Call.java URL TOKEN CA_FILE..   Prints the status of one request for each file of CAs.
import java.io.FileInputStream;
import java.net.Proxy;
import java.net.URI;
import java.security.KeyStore;
import java.security.cert.CertificateFactory;
import javax.net.ssl.HttpsURLConnection;
import javax.net.ssl.SSLContext;
import javax.net.ssl.TrustManagerFactory;

public class Call {
    public static void main(String[] arguments) throws Exception {
        for (int at = 2; at < arguments.length; at++) {
            var store = KeyStore.getInstance("JKS");
            store.load(null, null);
            for (var ca : CertificateFactory.getInstance("X.509").generateCertificates(new FileInputStream(arguments[at]))) {
                store.setCertificateEntry("ca" + store.size(), ca);
            }
            var trust = TrustManagerFactory.getInstance("PKIX");
            trust.init(store);
            var tls = SSLContext.getInstance("TLS");
            tls.init(null, trust.getTrustManagers(), null);
            var call = (HttpsURLConnection) URI.create(arguments[0]).toURL().openConnection(Proxy.NO_PROXY);
            call.setSSLSocketFactory(tls.getSocketFactory());
            call.setRequestProperty("Authorization", "Bearer " + arguments[1]);
            System.out.println(call.getResponseCode());
        }
    }
}
