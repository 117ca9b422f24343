package fencing

import (
	"cmp"
	"context"
	"database/sql"
	"errors"
	"fmt"
	"slices"
	"strings"
)

// This file locks the marks on MySQL and MariaDB. Each holder fails if a mark is above its fencing token. A writer also
// raises the marks to its token, but a reader (a shared grant) does not.
//
// Invariant: no statement leaves a snapshot behind before all marks are locked. Under REPEATABLE READ, the first plain
// SELECT opens the snapshot for all later ones, which would then miss the last holder's writes.
//
// A ticket's second transaction leaves its marks as they are, so they cannot show that a snapshot misses it. A writer
// whose ticket can have several transactions therefore counts them in a second row for each mark, the counter.

const (
	mysqlColumns  = " (`key` VARBINARY(255) PRIMARY KEY, token BIGINT NOT NULL) ENGINE=InnoDB"
	counterSuffix = " +"
	mysqlKeyBytes = 255 - len(counterSuffix)
	// A read opens the table once for each key, so the thousands of a large weight need several reads.
	mysqlKeysPerRead = 100

	forUpdate, inShareMode = " FOR UPDATE", " LOCK IN SHARE MODE"
)

// The statements of mysqlMarks spell the keys in hex, which needs no round trip to prepare them, and is independent of
// the connection's character set.
type mysqlMarks struct{ marks }

func (m mysqlMarks) advance(ctx context.Context) error {
	switch _, isPgx := m.runner.(pgxRunner); {
	case isPgx:
		return errors.New("fencing: a transaction of pgx is none of MySQL; omit the option MySQL")
	case slices.ContainsFunc(m.keys, func(key string) bool { return len(key) > mysqlKeyBytes }): // The server might cut it.
		return fmt.Errorf("fencing: invalid grant with a key of more than %d bytes; pass a ticket", mysqlKeyBytes)
	case m.inBlock: // The block has just begun the transaction, so no read has taken a snapshot.
		return m.advanceInBlock(ctx)
	case m.idle != nil && *m.idle > 0:
		return errors.New("fencing: Advance cannot apply IdleTimeout on MySQL or MariaDB, because the limit would stay on " +
			"the connection; use Transaction, or omit the option and set wait_timeout in the DSN")
	}
	return m.advanceAfterReads(ctx)
}

func (m mysqlMarks) advanceInBlock(ctx context.Context) (err error) {
	repeated := false
	if m.grant.Shared() {
		_, err = m.lockAsReader(ctx, nil)
	} else {
		_, repeated, err = m.raise(ctx, m.token)
	}
	// The block releases its ticket, so it needs to count only if its Locker has returned one that was used before.
	if err == nil && repeated {
		err = m.count(ctx)
	}
	if err != nil {
		return err
	}
	return m.run(ctx, setSavepoint)
}

// advanceAfterReads is for a transaction that may have a snapshot. It fails if the marks or counters that the transaction
// sees differ from the current ones, which only a locking read returns.
func (m mysqlMarks) advanceAfterReads(ctx context.Context) error {
	if err := m.run(ctx, "SAVEPOINT ticketing_probe"); err != nil {
		return err
	}
	// If the transaction had touched no table, the rollback discards the snapshot that this read opens.
	counters := m.counters()
	probe, err := m.read(ctx, slices.Concat(m.keys, counters), "")
	if err = cmp.Or(err, m.run(ctx, "ROLLBACK TO SAVEPOINT ticketing_probe")); err != nil {
		return err
	}
	// A lock on a missing counter would block other keys. A snapshot without the counter also lacks the mark's last change.
	rows, seen := slices.Clone(m.keys), slices.Clone(probe[:len(m.keys)])
	for i, count := range probe[len(m.keys):] {
		if count.Valid {
			rows, seen = append(rows, counters[i]), append(seen, count)
		}
	}
	var current []sql.Null[uint64]
	clause := forUpdate
	if m.grant.Shared() {
		current, err = m.lockAsReader(ctx, seen)
		clause = inShareMode
	} else {
		current, _, err = m.raise(ctx, 0) // Raise nothing yet: a snapshot includes the transaction's own writes.
	}
	if err != nil {
		return err
	}
	counts, err := m.read(ctx, rows[len(m.keys):], clause)
	if err != nil {
		return err
	}
	if err = m.checkSnapshot(ctx, rows, seen, append(current, counts...)); err != nil || m.grant.Shared() {
		return err
	}
	if _, _, err = m.raise(ctx, m.token); err != nil {
		return err
	}
	return m.count(ctx)
}

// checkSnapshot fails unless the transaction sees the current values of these locked rows.
func (m mysqlMarks) checkSnapshot(ctx context.Context, rows []string, seen, current []sql.Null[uint64]) (err error) {
	for i, row := range rows {
		if seen[i].V == current[i].V {
			continue
		}
		// A holder may have committed since the probe. Only a second read shows whether the snapshot is old.
		if seen, err = m.read(ctx, rows, ""); err != nil {
			return err
		} else if seen[i].V != current[i].V {
			return &StaleSnapshotError{strings.TrimSuffix(row, counterSuffix)}
		}
	}
	return nil
}

// raise locks the marks exclusively, raises them to at least floor, and returns them. It also reports whether all of
// them were that high before.
func (m mysqlMarks) raise(ctx context.Context, floor uint64) (marks []sql.Null[uint64], unchanged bool, err error) {
	rows := list(m.keys, func(key string) string { return fmt.Sprintf("(X'%x', %d)", key, floor) })
	// A hand-made table may keep its tokens as text, where 5 is above 10.
	changes, err := m.exec(ctx, fmt.Sprintf("INSERT INTO %s (`key`, token) VALUES %s"+
		" ON DUPLICATE KEY UPDATE token = GREATEST(CAST(COALESCE(token, 0) AS DECIMAL(20)), %d)", m.table, rows, floor))
	if err != nil {
		return nil, false, m.failure(err)
	}
	marks, err = m.readAndCheck(ctx, forUpdate, floor)
	return marks, changes == 0, err
}

func (m mysqlMarks) counters() []string {
	counters := make([]string, len(m.keys))
	for i, key := range m.keys {
		counters[i] = key + counterSuffix
	}
	return counters
}

// count adds this transaction to the counters. The marks must be locked exclusively.
func (m mysqlMarks) count(ctx context.Context) error {
	rows := list(m.counters(), func(key string) string { return fmt.Sprintf("(X'%x', 1)", key) })
	return m.run(ctx, fmt.Sprintf("INSERT INTO %s (`key`, token) VALUES %s ON DUPLICATE KEY UPDATE token = token + 1", m.table, rows))
}

// lockAsReader takes shared locks on the marks, and returns them. seen is the result of an earlier read, or nil.
func (m mysqlMarks) lockAsReader(ctx context.Context, seen []sql.Null[uint64]) ([]sql.Null[uint64], error) {
	for i, key := range m.keys {
		insert := m.insertInTurn
		if seen != nil && seen[i].Valid {
			insert = m.insert // This transaction may have inserted the row, and must not queue behind its waiters.
		}
		if err := insert(ctx, key); err != nil {
			return nil, err
		}
	}
	return m.readAndCheck(ctx, inShareMode, 0)
}

// readAndCheck returns the marks, and fails unless each is between floor and the grant's token.
func (m mysqlMarks) readAndCheck(ctx context.Context, clause string, floor uint64) ([]sql.Null[uint64], error) {
	marks, err := m.read(ctx, m.keys, clause)
	if err != nil {
		return nil, err
	}
	for i, mark := range marks {
		if mark.V > m.token {
			return nil, &StaleTokenError{m.keys[i], m.token, mark.V}
		} else if !mark.Valid || mark.V < floor { // Without strict mode, a narrow column cuts a value in silence.
			return nil, fmt.Errorf("fencing: %s did not store the mark of %q, so a column may be too narrow; create the "+
				"table with the statement from Schema(MySQL())", m.table, m.keys[i])
		}
	}
	return marks, nil
}

// insert adds a key's row if it is missing, because only a row can be locked.
func (m mysqlMarks) insert(ctx context.Context, key string) error {
	return m.run(ctx, fmt.Sprintf("INSERT IGNORE INTO %s (`key`, token) VALUES (X'%x', 0)", m.table, key))
}

// insertInTurn calls insert under a named lock that all libraries share. Several readers that wait for a row would
// deadlock if its first insert were rolled back.
func (m mysqlMarks) insertInTurn(ctx context.Context, key string) (err error) {
	name := fmt.Sprintf("SHA2(CONCAT_WS(' ', DATABASE(), '%s', '%x'), 256)", m.table, key)
	err = m.run(ctx, "SELECT GET_LOCK("+name+", @@innodb_lock_wait_timeout)", new(any))
	if code := mysqlCode(err); code == codeNotSupported || code == codeUnknownError {
		return m.insert(ctx, key) // Galera may refuse named locks. The row's lock alone keeps the mark safe.
	}
	defer func() { // The server may have granted the lock even if the call failed.
		lasting, cancel := cleanupContext(ctx)
		defer cancel()
		err = cmp.Or(err, m.run(lasting, "SELECT RELEASE_LOCK("+name+")", new(any)))
	}()
	if err != nil {
		return err
	}
	return m.insert(ctx, key)
}

// read returns the values of these rows in order, with NULL for a missing row. It looks each key up by itself,
// because for a list of keys the server may scan and lock the whole table.
func (m mysqlMarks) read(ctx context.Context, rows []string, clause string) ([]sql.Null[uint64], error) {
	marks, results := make([]sql.Null[uint64], len(rows)), make([]any, len(rows))
	for i := range marks {
		results[i] = &marks[i]
	}
	for keys := range slices.Chunk(rows, mysqlKeysPerRead) {
		if err := m.run(ctx, "SELECT "+list(keys, func(key string) string {
			return fmt.Sprintf("(SELECT token FROM %s WHERE `key` = X'%x'%s)", m.table, key, clause)
		}), results[:len(keys)]...); err != nil {
			return nil, err
		}
		results = results[len(keys):]
	}
	return marks, nil
}

func list(keys []string, item func(key string) string) string {
	items := make([]string, len(keys))
	for i, key := range keys {
		items[i] = item(key)
	}
	return strings.Join(items, ", ")
}

// run runs one statement. It scans the only row into results, if any are wanted.
func (m mysqlMarks) run(ctx context.Context, statement string, results ...any) (err error) {
	if len(results) > 0 {
		err = m.queryRow(ctx, statement).Scan(results...)
	} else {
		_, err = m.exec(ctx, statement)
	}
	return m.failure(err)
}

// failure translates the error of a statement, if there is one.
func (m mysqlMarks) failure(err error) error {
	if mysqlCode(err) == codeRecordChanged {
		// With innodb_snapshot_isolation, MariaDB refuses to lock a row that is newer than the snapshot.
		return &StaleSnapshotError{m.name()}
	} else if err != nil {
		return cannotLock(m.name(), err)
	}
	return nil
}
