import io.etcd.jetcd.ByteSequence;
import io.etcd.jetcd.Client;
import io.etcd.jetcd.KV;
import io.etcd.jetcd.op.Cmp;
import io.etcd.jetcd.op.CmpTarget;
import io.etcd.jetcd.op.Op;
import io.etcd.jetcd.options.PutOption;
import io.etcd.jetcd.options.WatchOption;
import io.etcd.jetcd.watch.WatchEvent;
import java.nio.charset.StandardCharsets;
import java.util.concurrent.BlockingQueue;
import java.util.concurrent.LinkedBlockingQueue;

/** What programs do with jetcd, against the store at ENDPOINTS. */
final class Jetcd {
  public static void main(String[] arguments) throws Exception {
    String[] endpoints = System.getenv("ENDPOINTS").split(",");
    try (Client client = Client.builder().endpoints(endpoints).build()) {
      useKeys(client);

      long lease = client.getLeaseClient().grant(60).get().getID();
      client.getElectionClient().campaign(bytes("election"), lease, bytes("me")).get();
      assert client.getElectionClient().leader(bytes("election")).get().getKv().getValue().equals(bytes("me"));
      client.getLockClient().unlock(client.getLockClient().lock(bytes("lock"), lease).get().getKey()).get();

      assert client.getClusterClient().listMember().get().getMembers().size() == endpoints.length;
      assert client.getMaintenanceClient().statusMember(endpoints[0]).get().getLeader() != 0;
    }
    System.out.println("finished");
    System.exit(0);
  }

  private static void useKeys(Client client) throws Exception {
    KV kv = client.getKVClient();
    ByteSequence key = bytes("key");
    long revision = kv.put(key, bytes("first")).get().getHeader().getRevision();

    BlockingQueue<WatchEvent> events = new LinkedBlockingQueue<>();
    WatchOption later = WatchOption.builder().withRevision(revision + 1).build();
    client.getWatchClient().watch(key, later, response -> events.addAll(response.getEvents()));

    long lease = client.getLeaseClient().grant(60).get().getID();
    Op put = Op.put(key, bytes("second"), PutOption.builder().withLeaseId(lease).build());
    assert kv.txn().If(new Cmp(key, Cmp.Op.EQUAL, CmpTarget.modRevision(revision))).Then(put).commit().get().isSucceeded();
    assert events.take().getKeyValue().getValue().equals(bytes("second"));

    assert client.getLeaseClient().keepAliveOnce(lease).get().getTTL() == 60;
    client.getLeaseClient().revoke(lease).get();
    assert events.take().getEventType() == WatchEvent.EventType.DELETE;
  }

  private static ByteSequence bytes(String text) {
    return ByteSequence.from(text, StandardCharsets.UTF_8);
  }
}
