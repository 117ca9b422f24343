package ticketing;

import static java.nio.charset.StandardCharsets.UTF_8;

import java.io.IOException;
import java.io.InterruptedIOException;
import java.net.InetAddress;
import java.net.InetSocketAddress;
import java.net.ProtocolException;
import java.net.SocketTimeoutException;
import java.net.StandardSocketOptions;
import java.nio.ByteBuffer;
import java.nio.channels.SelectionKey;
import java.nio.channels.Selector;
import java.nio.channels.SocketChannel;
import java.security.cert.CertificateException;
import java.time.Duration;
import java.time.Instant;
import java.util.ArrayList;
import java.util.Iterator;
import java.util.List;
import javax.net.ssl.SSLEngine;
import javax.net.ssl.SSLException;
import javax.net.ssl.SSLParameters;
import org.jspecify.annotations.Nullable;
import ticketing.TicketException.Kind;

/** Connects and authenticates, on a thread of its own, so that TLS never delays the I/O thread. */
final class Dial {
  /** Those two ports wait for the other side to speak first. */
  private static final String CHECK_PORT =
      "; if this lasts, check that this is the node's client port, not its peer or admin port";

  /** A node with TLS waits for the client to speak first, and a client without TLS for the node. */
  private static final String CHECK_TLS = ", or expect TLS, so check the tls setting";

  private static final long STEP = 3 * Time.SECOND;
  private static final long NEXT_ADDRESS = 250 * Time.MS;
  private static final Duration FUTURE_MAX = Duration.ofDays(60);

  /** {@code frozenAt} is the {@link Session#frozenAt}. */
  record Opened(Link link, Banner banner, @Nullable String leader, long roundTrip, long frozenAt) {}

  /** The node refuses new sessions, because it is stopping. */
  static final class Stopping extends IOException {
    private static final long serialVersionUID = 1;

    Stopping(String message) {
      super(message);
    }
  }

  /** The node belongs to another cluster. */
  static final class OtherCluster extends IOException {
    private static final long serialVersionUID = 1;

    OtherCluster(String message) {
      super(message);
    }
  }

  private final String address;
  private final Access.Target target;
  private final ClusterIdentity identity;
  private final Selector selector;
  private final long dialledAt = Time.now();

  /** This thread only reports its progress there, in the volatile fields. */
  private final Pool.Slot slot;

  private Dial(Pool.Slot slot, Access.Target target, ClusterIdentity identity, Selector selector) {
    address = slot.address;
    this.target = target;
    this.identity = identity;
    this.selector = selector;
    this.slot = slot;
  }

  /** Returns an authenticated connection. A permanent failure is a {@link TicketException}. */
  static Opened open(
      Pool.Slot slot, List<InetAddress> hosts, Access.Target target, ClusterIdentity identity)
      throws IOException {
    String address = slot.address;
    try (Selector selector = Selector.open()) {
      Opened opened = new Dial(slot, target, identity, selector).attempt(hosts);
      if (opened != null) {
        return opened;
      }
    } catch (ProtocolException e) {
      throw new TicketException(
          Kind.PROTOCOL,
          "cannot use "
              + address
              + ": "
              + e.getMessage()
              + "; check that this is a node's client port",
          e);
    } catch (SSLException e) {
      if (e.getCause() instanceof CertificateException) {
        throw new TicketException(
            Kind.IO,
            "the certificate of "
                + address
                + " is not trusted ("
                + e.getMessage()
                + "); check the CA file and the address",
            e);
      }
      throw e;
    }
    boolean withheld =
        target.token().isEmpty()
            && !System.getenv().getOrDefault("TICKETING_WITHHELD", "").isEmpty();
    throw new TicketException(
        Kind.AUTH,
        address
            + (withheld
                ? " needs a client token, but `ticketing run` removed TICKETING_TOKEN from this job's environment; add --pass-token to that command"
                : " rejects the client token; use the one in the cluster's client.toml"));
  }

  /** Returns null if the node rejects the token. */
  private @Nullable Opened attempt(List<InetAddress> hosts) throws IOException {
    Opened opened = null;
    List<SocketChannel> channels = new ArrayList<>();
    try {
      // A new JVM is slow to set up TLS, which must not use up the node's time for the handshake.
      SSLEngine tls = newTls();
      opened = handshake(new Link(connect(hosts, channels), tls));
      return opened;
    } finally {
      for (SocketChannel channel : channels) {
        if (opened == null || channel != opened.link.channel) {
          Link.closeQuietly(channel);
        }
      }
    }
  }

  private SocketChannel connect(List<InetAddress> hosts, List<SocketChannel> channels)
      throws IOException {
    long deadline = Time.now() + STEP;
    Iterator<InetAddress> untried = hosts.iterator();
    IOException failure = new SocketTimeoutException("no connection within 3 s");
    while (untried.hasNext()
        || channels.stream().anyMatch(SocketChannel::isOpen) && Time.now() < deadline) {
      try {
        if (untried.hasNext()) {
          SocketChannel channel = SocketChannel.open();
          channels.add(channel);
          channel.configureBlocking(false);
          channel.setOption(StandardSocketOptions.TCP_NODELAY, true);
          channel.register(selector, SelectionKey.OP_CONNECT);
          if (channel.connect(new InetSocketAddress(untried.next(), Wire.port(address)))) {
            return channel;
          }
        }
        select(untried.hasNext() ? Time.now() + NEXT_ADDRESS : deadline);
        for (SocketChannel channel : channels) {
          if (channel.isOpen() && channel.finishConnect()) {
            return channel;
          }
        }
      } catch (java.net.SocketException e) {
        failure = e;
        if (channels.isEmpty()) {
          break;
        }
      }
    }
    throw failure;
  }

  private @Nullable SSLEngine newTls() throws SSLException {
    if (target.context() == null) {
      return null;
    }
    SSLEngine tls = target.context().createSSLEngine(Wire.host(address), Wire.port(address));
    tls.setUseClientMode(true);
    if (target.tls().verifies()) {
      SSLParameters parameters = tls.getSSLParameters();
      parameters.setEndpointIdentificationAlgorithm("HTTPS");
      tls.setSSLParameters(parameters);
    }
    tls.beginHandshake();
    return tls;
  }

  private @Nullable Opened handshake(Link link) throws IOException {
    selector.keys().stream()
        .filter(key -> key.channel() != link.channel)
        .forEach(SelectionKey::cancel);
    link.flush();
    long deadline = Time.now() + STEP;
    while (link.handshaking()) {
      exchange(link, deadline, "TLS handshake");
    }
    slot.pending =
        address
            + " has accepted the connection but sent no banner; it may be frozen"
            + (target.context() == null ? CHECK_TLS : "")
            + CHECK_PORT;
    String first = banner(link);
    slot.pending = null;
    if (first.matches("E[a-z_]+")) {
      throw refusal(first);
    }
    Banner banner = Banner.parse(first);
    if (!banner.supported()) {
      throw new TicketException(
          Kind.UNSUPPORTED,
          "cannot use "
              + address
              + ": the node is too old for this library; upgrade the cluster to 2.0 or later");
    }
    String objection = identity.objectionToNode(banner.clusterId(), target.token());
    if (objection != null) {
      throw slot.foreign(objection);
    }
    if (banner.domain() != null
        && !target.allowFutureDomain()
        && banner.domain().epochSecond() > Instant.now().plus(FUTURE_MAX).getEpochSecond()) {
      throw new TicketException(
          Kind.PROTOCOL,
          "the domain of "
              + address
              + " is dated more than 60 days ahead; check the clocks of both machines, and if they are right,"
              + " build the broker with allowFutureDomain(true)");
    }
    link.queue((Wire.response(target.token(), banner.nonce()) + "\n").getBytes(UTF_8));
    long sentAt = Time.now();
    String last = line(link, "reply to the client token");
    if ("Eauth_failed".equals(last)) {
      return null;
    }
    if (!last.isEmpty() && !(last.startsWith("L") && Wire.isAddress(last.substring(1)))) {
      throw refusal(last);
    }
    long firstLine = Time.now() - sentAt;
    // Each of the two steps takes a round trip or more, and a stall lengthens only one.
    long roundTrip = Math.min(STEP, Math.min(sentAt - dialledAt, firstLine));
    // A running process would have given up at the end of the step.
    long frozenAt = firstLine >= Session.DOUBT ? sentAt + STEP : Time.NEVER;
    return new Opened(link, banner, last.isEmpty() ? null : last.substring(1), roundTrip, frozenAt);
  }

  private static IOException refusal(String line) {
    String message = "the node sent " + line.replaceFirst("^E(?=[a-z_]+$)", "");
    return "Eshutting_down".equals(line) ? new Stopping(message) : new IOException(message);
  }

  private String banner(Link link) throws IOException {
    try {
      return line(link, "banner");
    } catch (ProtocolException e) {
      throw e; // `open` makes this one permanent.
    } catch (IOException e) {
      throw new IOException(e.getMessage() + CHECK_PORT, e);
    }
  }

  private String line(Link link, String expected) throws IOException {
    long deadline = Time.now() + STEP;
    ByteBuffer input = link.input;
    while (true) {
      int end = Reply.lineEnd(input, input.position(), 255);
      if (end >= 0) {
        String line = Reply.text(input, input.position(), end);
        input.position(end + 1);
        return line;
      }
      exchange(link, deadline, expected);
    }
  }

  private void exchange(Link link, long deadline, String expected) throws IOException {
    link.channel.register(
        selector, SelectionKey.OP_READ | (link.flush() ? 0 : SelectionKey.OP_WRITE));
    // A freeze ends the wait without a look at the socket, where the reply may be waiting.
    if (!select(deadline) && Time.now() >= deadline && selector.selectNow(key -> {}) == 0) {
      throw new SocketTimeoutException(
          "no " + expected + " within 3 s; check that both sides agree on TLS");
    }
    link.fill();
  }

  private boolean select(long until) throws IOException {
    slot.blockedAt = Time.now();
    int ready = selector.select(key -> {}, Math.max(1, (until - Time.now()) / Time.MS + 1));
    slot.blockedAt = Time.NEVER;
    if (Thread.currentThread().isInterrupted()) {
      throw new InterruptedIOException("the broker is closing");
    }
    return ready > 0;
  }
}
