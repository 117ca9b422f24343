/** A client for the ticketing lock service. Start at {@link ticketing.TicketBroker}. */
@NullMarked
package ticketing;

import org.jspecify.annotations.NullMarked;
