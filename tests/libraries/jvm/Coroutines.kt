import kotlinx.coroutines.CompletableDeferred
import kotlinx.coroutines.NonCancellable
import kotlinx.coroutines.awaitCancellation
import kotlinx.coroutines.cancelAndJoin
import kotlinx.coroutines.delay
import kotlinx.coroutines.launch
import kotlinx.coroutines.runBlocking
import kotlinx.coroutines.withContext
import kotlinx.coroutines.withTimeoutOrNull
import ticketing.LockRequest
import ticketing.TicketBroker

/** Cancels the guide's `withLock` while it waits, while its grant is on the way, and while it works. */
fun main() = runBlocking {
  TicketBroker.fromConfig().use { broker ->
    val request = LockRequest.of("coroutine")
    val started = CompletableDeferred<Unit>()
    val holder = launch {
      broker.withLock(request) { ticket ->
        try {
          started.complete(Unit)
          awaitCancellation()
        } finally {
          withContext(NonCancellable) { delay(200) }
          println("held during the clean-up: ${ticket.isHeld}")
        }
      }
    }
    started.await()
    println("waiter: ${withTimeoutOrNull(100) { broker.withLock(request) { "ran" } }}")
    holder.cancelAndJoin()
    repeat(100) { round -> withTimeoutOrNull(1L + round % 3) { broker.withLock(request) { delay(1) } } }
    println(broker.withLock(request) { "free" })
  }
}
