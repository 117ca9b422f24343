import kotlin.reflect.typeOf
import ticketing.TicketBroker

inline fun <reified T> printType(value: T) = println(typeOf<T>())

/** Prints the types that Kotlin infers for a non-null result, a nullable one, and one without annotations. */
fun main() {
  TicketBroker.fromConfig().use { broker ->
    broker.lock("types").use { ticket -> printType(ticket.key()) }
    printType(broker.inspect("types").blockedBy())
    printType(System.getProperty("user.dir"))
  }
}
