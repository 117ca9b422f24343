/**
 * The `testing` entry point. It works with any test runner.
 *
 * To simulate a failure, throw one of the library's errors:
 *
 * - A held key: `new LockTimeoutError(message)`
 * - An outage: `new LockTimeoutError(message, undefined, { unavailable: true })`, or
 *   `new TicketError("not_connected", message)`
 * - A lost lease: `new LeaseLostError(key, token)`
 * - A rejected write: `new StaleTokenError(key, token, mark)`
 *
 * @module ticketing-client/testing
 */

export { type FakeTicket, type FakeTicketOptions, fakeTicket } from "./fake-ticket.js";
export { startTestNode, type TestBrokerOptions, type TestNode } from "./test-node.js";
