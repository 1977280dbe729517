import io.kubernetes.client.Copy;
import io.kubernetes.client.Exec;
import io.kubernetes.client.PortForward;
import io.kubernetes.client.extended.leaderelection.LeaderElectionConfig;
import io.kubernetes.client.extended.leaderelection.LeaderElector;
import io.kubernetes.client.extended.leaderelection.resourcelock.LeaseLock;
import io.kubernetes.client.informer.SharedIndexInformer;
import io.kubernetes.client.informer.SharedInformerFactory;
import io.kubernetes.client.openapi.ApiClient;
import io.kubernetes.client.openapi.Configuration;
import io.kubernetes.client.openapi.apis.CoreV1Api;
import io.kubernetes.client.openapi.models.V1Container;
import io.kubernetes.client.openapi.models.V1ObjectMeta;
import io.kubernetes.client.openapi.models.V1Pod;
import io.kubernetes.client.openapi.models.V1PodList;
import io.kubernetes.client.openapi.models.V1PodSpec;
import io.kubernetes.client.util.Config;
import io.kubernetes.client.util.generic.GenericKubernetesApi;
import io.kubernetes.client.util.wait.Wait;
import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.nio.file.Path;
import java.time.Duration;
import java.util.List;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.TimeUnit;
import java.util.function.Supplier;

/** What programs do with the official Java client, against the cluster of KUBECONFIG. */
final class Official {
  private static final String NAMESPACE = "default";
  private static final String NAME = "official";
  private static final Duration TIMEOUT = Duration.ofSeconds(60);

  public static void main(String[] arguments) {
    // The client's threads would keep the program running.
    try {
      useCluster(Config.defaultClient().setReadTimeout(0));
    } catch (Exception | AssertionError failure) {
      failure.printStackTrace();
      System.exit(1);
    }
    System.out.println("finished");
    System.exit(0);
  }

  private static void useCluster(ApiClient client) throws Exception {
    Configuration.setDefaultApiClient(client);
    SharedInformerFactory informers = new SharedInformerFactory(client);
    var pods = new GenericKubernetesApi<>(V1Pod.class, V1PodList.class, "", "v1", "pods", client);
    SharedIndexInformer<V1Pod> informer = informers.sharedIndexInformerFor(pods, V1Pod.class, 0);
    informers.startAllRegisteredInformers();
    await(informer::hasSynced);

    CoreV1Api core = new CoreV1Api();
    Supplier<V1Pod> known = () -> informer.getIndexer().getByKey(NAMESPACE + "/" + NAME);
    core.createNamespacedPod(NAMESPACE, server()).execute();
    await(() -> known.get() != null && known.get().getStatus().getPhase().equals("Running"));
    useStreams(core.readNamespacedPod(NAME, NAMESPACE).execute());

    core.deleteNamespacedPod(NAME, NAMESPACE).gracePeriodSeconds(0).execute();
    await(() -> known.get() == null);
    lead();
  }

  private static V1Pod server() {
    V1Container container = new V1Container().name("c").image("busybox").imagePullPolicy("Never")
        .command(List.of("httpd", "-f", "-p", "8080", "-h", "/tmp"));
    return new V1Pod().metadata(new V1ObjectMeta().name(NAME)).spec(new V1PodSpec().containers(List.of(container)));
  }

  private static void useStreams(V1Pod pod) throws Exception {
    new Copy().copyFileToPodAsync(NAMESPACE, NAME, "c", "uploaded\n".getBytes(), Path.of("/tmp/file"));

    String script = "until test -s /tmp/file; do sleep 0.1; done; cat /tmp/file; exit 3";
    Process process = new Exec().exec(pod, new String[] {"sh", "-c", script}, false);
    assert new String(process.getInputStream().readNBytes(8)).equals("uploaded");
    assert process.waitFor() == 3;

    PortForward.PortForwardResult forward = new PortForward().forward(pod, List.of(8080));
    forward.getOutboundStream(8080).write("GET /file HTTP/1.0\r\n\r\n".getBytes());
    BufferedReader response = new BufferedReader(new InputStreamReader(forward.getInputStream(8080)));
    assert response.lines().anyMatch("uploaded"::equals);
  }

  private static void lead() throws Exception {
    var lock = new LeaseLock(NAMESPACE, NAME, "me");
    var config = new LeaderElectionConfig(lock, Duration.ofSeconds(15), Duration.ofSeconds(10), Duration.ofSeconds(1));

    CompletableFuture<Void> leads = new CompletableFuture<>();
    new Thread(() -> new LeaderElector(config).run(() -> leads.complete(null), () -> {})).start();
    leads.get(TIMEOUT.toSeconds(), TimeUnit.SECONDS);
    assert lock.get().getHolderIdentity().equals("me");
  }

  private static void await(Supplier<Boolean> condition) {
    assert Wait.poll(Duration.ofMillis(50), TIMEOUT, condition);
  }
}
