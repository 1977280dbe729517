import io.fabric8.kubernetes.api.model.Pod;
import io.fabric8.kubernetes.api.model.PodBuilder;
import io.fabric8.kubernetes.client.KubernetesClient;
import io.fabric8.kubernetes.client.KubernetesClientBuilder;
import io.fabric8.kubernetes.client.LocalPortForward;
import io.fabric8.kubernetes.client.dsl.ExecWatch;
import io.fabric8.kubernetes.client.dsl.PodResource;
import io.fabric8.kubernetes.client.extended.leaderelection.LeaderCallbacks;
import io.fabric8.kubernetes.client.extended.leaderelection.LeaderElectionConfigBuilder;
import io.fabric8.kubernetes.client.extended.leaderelection.resourcelock.LeaseLock;
import io.fabric8.kubernetes.client.informers.SharedIndexInformer;
import java.io.ByteArrayInputStream;
import java.io.ByteArrayOutputStream;
import java.io.InputStream;
import java.net.URI;
import java.time.Duration;
import java.util.Arrays;
import java.util.Random;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.TimeUnit;

/** What operators do with fabric8, against the cluster of KUBECONFIG. */
final class Fabric8 {
  private static final String NAME = "fabric8";
  private static final int TIMEOUT_S = 60;

  public static void main(String[] arguments) throws Exception {
    try (KubernetesClient client = new KubernetesClientBuilder().build()) {
      PodResource pod = client.pods().inNamespace("default").withName(NAME);
      SharedIndexInformer<Pod> informer = pod.inform();

      client.resource(server()).inNamespace("default").create();
      pod.waitUntilReady(TIMEOUT_S, TimeUnit.SECONDS);
      useStreams(pod);
      assert informer.getStore().listKeys().contains("default/" + NAME);

      pod.withGracePeriod(0).withTimeout(TIMEOUT_S, TimeUnit.SECONDS).delete();
      informer.close();
      lead(client);
    }
    System.out.println("finished");
  }

  private static Pod server() {
    return new PodBuilder()
        .withNewMetadata().withName(NAME).endMetadata()
        .withNewSpec().addNewContainer()
        .withName("c").withImage("busybox").withImagePullPolicy("Never")
        .withCommand("sh", "-c", "httpd -p 8080 -h /tmp; echo started; exec sleep 999")
        .endContainer().endSpec()
        .build();
  }

  private static void useStreams(PodResource pod) throws Exception {
    assert new String(pod.watchLog().getOutput().readNBytes(7)).equals("started");

    ByteArrayOutputStream output = new ByteArrayOutputStream();
    try (ExecWatch exec = pod.writingOutput(output).exec("sh", "-c", "echo hi; exit 3")) {
      assert exec.exitCode().get(TIMEOUT_S, TimeUnit.SECONDS) == 3;
    }
    assert output.toString().equals("hi\n") : output;

    byte[] file = new byte[1 << 20];
    new Random(1).nextBytes(file);
    assert pod.file("/tmp/file").upload(new ByteArrayInputStream(file));

    try (LocalPortForward forward = pod.portForward(8080);
        InputStream served = URI.create("http://localhost:" + forward.getLocalPort() + "/file").toURL().openStream()) {
      assert Arrays.equals(served.readAllBytes(), file);
    }
  }

  private static void lead(KubernetesClient client) throws Exception {
    CompletableFuture<Void> leads = new CompletableFuture<>();
    var config = new LeaderElectionConfigBuilder()
        .withName(NAME)
        .withLock(new LeaseLock("default", NAME, "me"))
        .withLeaseDuration(Duration.ofSeconds(15))
        .withRenewDeadline(Duration.ofSeconds(10))
        .withRetryPeriod(Duration.ofSeconds(1))
        .withLeaderCallbacks(new LeaderCallbacks(() -> leads.complete(null), () -> {}, leader -> {}))
        .build();

    CompletableFuture<?> election = client.leaderElector().withConfig(config).build().start();
    leads.get(TIMEOUT_S, TimeUnit.SECONDS);
    assert client.leases().inNamespace("default").withName(NAME).get().getSpec().getHolderIdentity().equals("me");
    election.cancel(true);
  }
}
