package ticketing;

import java.util.List;
import java.util.Map;
import java.util.concurrent.CompletableFuture;

/**
 * Inspects a grant and then extends it, because only the extension bounds the lease on this clock.
 */
final class Adoption {
  final CompletableFuture<Lease> result = new CompletableFuture<>();
  private final Engine engine;
  private final String key;
  private final long token;
  private final Inspection inspection;

  Adoption(Engine engine, String key, long token, long deadline) {
    this.engine = engine;
    this.key = key;
    this.token = token;
    inspection = new Inspection(engine, key, Wire.AT_ONCE, token, deadline).forCaller();
  }

  void start() {
    if (engine.draining) {
      result.completeExceptionally(TicketException.closed());
      return;
    }
    inspection
        .result
        .thenAccept(this::extend)
        .exceptionally(error -> {
          result.completeExceptionally(error);
          return null;
        });
    engine.submit(inspection);
  }

  private void extend(KeyState state) {
    KeyState.Holder holder =
        state.holders().stream()
            .filter(each -> each.token() == token)
            .findAny()
            .orElseThrow(() -> TicketException.lost(key));
    LockRequest request =
        (holder.shared()
                ? LockRequest.reader(key)
                : LockRequest.allOf(holder.keys().isEmpty() ? List.of(key) : holder.keys()))
            .withLease(holder.lease());
    engine.submit(
        new Control(
            engine,
            'X',
            token,
            key,
            request.leaseSeconds,
            reply -> {
              if (!reply.held
                  || reply.provenEnd <= engine.timers.now
                  || engine.pool.domain == null) {
                result.completeExceptionally(
                    reply.error == null ? TicketException.lost(key) : reply.error);
                return;
              }
              Lease lease =
                  new Lease(
                      engine,
                      request,
                      new Origin(request.keys, holder.weight(), Map.of()),
                      token,
                      inspection.slots,
                      reply.provenEnd);
              // The caller's thread may cancel the result at any moment.
              if (result.complete(lease)) {
                lease.start();
              }
            }));
  }

  /** Leaves the grant to its previous holder, who may still use it. */
  void abandon() {
    inspection.abandon();
    result.thenAccept(Lease::abandon);
  }
}
