package ticketing;

import java.util.TreeSet;

/** The engine's time, and the tasks that wait for it. */
final class Timers {
  /** Something with at most one pending timer. */
  abstract static class Task {
    private long due = Time.NEVER;
    private long order;

    abstract void onTimer();
  }

  /** The latest reading of the clock. */
  long now;

  private long orders;
  private final TreeSet<Task> pending =
      new TreeSet<>(
          (a, b) -> a.due == b.due ? Long.compare(a.order, b.order) : Long.compare(a.due, b.due));

  void set(Task task, long due) {
    clear(task);
    if (due < Time.NEVER) {
      task.due = due;
      task.order = ++orders;
      pending.add(task);
    }
  }

  void clear(Task task) {
    if (task.due < Time.NEVER) {
      pending.remove(task);
      task.due = Time.NEVER;
    }
  }

  long next() {
    return pending.isEmpty() ? Time.NEVER : pending.first().due;
  }

  void fire() {
    while (next() <= now) {
      Task task = pending.first();
      clear(task);
      task.onTimer();
    }
  }
}
