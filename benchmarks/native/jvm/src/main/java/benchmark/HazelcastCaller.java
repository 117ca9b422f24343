package benchmark;

import com.hazelcast.client.HazelcastClient;
import com.hazelcast.client.config.ClientConfig;
import com.hazelcast.cp.CPSubsystem;
import com.hazelcast.cp.lock.FencedLock;
import java.util.Comparator;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.concurrent.ConcurrentHashMap;

/**
 * Hazelcast's FencedLock, with a client for each member. The default client sends each call to any
 * member, and a follower needs another round trip to forward it.
 */
final class HazelcastCaller implements Caller {
  private static final boolean CALL_FOLLOWER = Boolean.getBoolean("benchmark.call.follower");
  private static final int PROBES = 100;

  private final List<CPSubsystem> members;
  private final Map<String, CPSubsystem> byGroup = new ConcurrentHashMap<>();
  private final Map<String, Mutex> kept = new HashMap<>();

  HazelcastCaller(List<String> addresses) {
    members = addresses.stream().map(HazelcastCaller::connect).toList();
  }

  private static CPSubsystem connect(String address) {
    ClientConfig config = new ClientConfig();
    config.getNetworkConfig().addAddress(address).setSmartRouting(false);
    config.getNetworkConfig().getAutoDetectionConfig().setEnabled(false);
    return HazelcastClient.newHazelcastClient(config).getCPSubsystem();
  }

  @Override
  public Mutex mutex(String key) {
    String group = key.contains("@") ? key.substring(key.indexOf('@')) : "";
    return Mutex.of(byGroup.computeIfAbsent(group, this::choose).getLock(key));
  }

  @Override
  public Mutex kept(String key) {
    return kept.computeIfAbsent(key, this::mutex);
  }

  /** No API names a group's leader, but its quickest answer is a round trip ahead. */
  private CPSubsystem choose(String group) {
    List<FencedLock> locks = members.stream().map(one -> one.getLock("probe" + group)).toList();
    Map<CPSubsystem, Long> quickest = new HashMap<>();
    for (int call = 0; call < PROBES * members.size(); call++) {
      long began = System.nanoTime();
      locks.get(call % members.size()).isLocked();
      quickest.merge(members.get(call % members.size()), System.nanoTime() - began, Math::min);
    }
    List<CPSubsystem> ranked =
        members.stream().sorted(Comparator.comparing(quickest::get)).toList();
    return ranked.get(CALL_FOLLOWER ? 2 : 0);
  }
}
