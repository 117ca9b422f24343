package fencing

import (
	"cmp"
	"context"
	"database/sql"
	"errors"
	"fmt"
	"reflect"
	"strings"
)

// This file locks the marks on MySQL and MariaDB.
//
// Invariant: no statement leaves a snapshot behind before all marks are locked. Under REPEATABLE READ, the first plain
// SELECT opens the snapshot for all later ones, which would then miss the last holder's writes.

// StaleSnapshotError means that a MySQL transaction began reading before an earlier holder committed. Roll it back.
// The same ticket can repeat the transaction.
type StaleSnapshotError struct{ Key string }

func (e *StaleSnapshotError) Error() string {
	return fmt.Sprintf("fencing: cannot fence %q: this transaction began reading before an earlier holder committed, so "+
		"it would read outdated rows; roll back, and call Advance first in a new transaction", e.Key)
}

// HTTPStatus returns 503, because a repeat can succeed. ticketing.HTTPStatus calls it.
func (e *StaleSnapshotError) HTTPStatus() int { return 503 }

const (
	mysqlColumns  = " (`key` VARBINARY(255) PRIMARY KEY, token BIGINT NOT NULL) ENGINE=InnoDB"
	mysqlKeyBytes = 255

	codeRecordChanged = 1020
	codeUnknownError  = 1105
	codeNotSupported  = 1235
	codeNoSavepoint   = 1305
	codeInTransaction = 1568
)

// mysqlCode returns the number of a server's error from go-sql-driver/mysql, or 0.
func mysqlCode(err error) uint64 {
	for ; err != nil; err = errors.Unwrap(err) {
		if number := field(reflect.ValueOf(err), "Number"); number.CanUint() {
			return number.Uint()
		}
	}
	return 0
}

// mysqlMarks are the marks of one grant in one transaction. Its statements spell the keys in hex, which needs no
// round trip to prepare them, and is independent of the connection's character set.
type mysqlMarks struct {
	tx     sqlTx
	table  string
	keys   []string
	token  uint64
	shared bool
}

func advanceMySQL(ctx context.Context, given any, grant Grant, o options) error {
	keys, token, err := marksOf(grant)
	if err != nil {
		return err
	}
	for _, key := range keys {
		if len(key) > mysqlKeyBytes { // The server might cut it short.
			return fmt.Errorf("fencing: invalid grant with a key of %d bytes; pass a ticket", len(key))
		}
	}
	tx, ok := unprepared(given).(sqlTx)
	m := mysqlMarks{tx, o.table, keys, token, grant.Shared()}
	switch {
	case !ok:
		return fmt.Errorf("fencing: this %T is no transaction of MySQL; omit the option MySQL", given)
	case o.inBlock:
		return m.advance(ctx)
	case o.idleTimeout != nil:
		return errors.New("fencing: Advance cannot apply IdleTimeout on MySQL or MariaDB, because the limit would stay on " +
			"the connection; use Transaction, or omit the option and set wait_timeout in the DSN")
	}
	return m.advanceAfterReads(ctx)
}

// advance is enough for a transaction that has no snapshot yet.
func (m mysqlMarks) advance(ctx context.Context) error {
	_, err := m.lock(ctx, m.token, nil)
	return err
}

// advanceAfterReads also compares each locked mark with the snapshot, if the transaction has one.
func (m mysqlMarks) advanceAfterReads(ctx context.Context) error {
	if err := m.run(ctx, "SAVEPOINT ticketing_probe"); err != nil {
		return err
	}
	// If the transaction had touched no table, the rollback discards the snapshot that this read opens.
	seen, err := m.read(ctx, "")
	if err = cmp.Or(err, m.run(ctx, "ROLLBACK TO SAVEPOINT ticketing_probe")); err != nil {
		return err
	}
	// The rows must stay unchanged for now, because a snapshot includes the transaction's own writes.
	current, err := m.lock(ctx, 0, seen)
	if err != nil {
		return err
	}
	for i, key := range m.keys {
		if seen[i].V == current[i].V {
			continue
		}
		// A holder may have committed since the probe. Only a second read shows whether the snapshot is old.
		if seen, err = m.read(ctx, ""); err != nil {
			return err
		} else if seen[i].V != current[i].V {
			return &StaleSnapshotError{key}
		}
	}
	if m.shared {
		return nil
	}
	return m.advance(ctx)
}

// lock locks and checks the marks. A writer raises them to floor. seen has those of the probe, if there was one.
func (m mysqlMarks) lock(ctx context.Context, floor uint64, seen []sql.Null[uint64]) (marks []sql.Null[uint64], err error) {
	clause := " FOR UPDATE"
	if m.shared {
		clause, floor = " LOCK IN SHARE MODE", 0
		for i := 0; i < len(m.keys) && err == nil; i++ {
			err = m.joinReaders(ctx, m.keys[i], seen != nil && seen[i].Valid)
		}
	} else {
		rows := m.list(func(key string) string { return fmt.Sprintf("(X'%x', %d)", key, floor) })
		// A hand-made table may keep its tokens as text, where 5 is above 10.
		err = m.run(ctx, fmt.Sprintf("INSERT INTO %s (`key`, token) VALUES %s"+
			" ON DUPLICATE KEY UPDATE token = GREATEST(CAST(COALESCE(token, 0) AS DECIMAL(20)), %d)", m.table, rows, floor))
	}
	if err == nil {
		marks, err = m.read(ctx, clause)
	}
	for i := 0; i < len(marks) && err == nil; i++ {
		if mark := marks[i]; mark.V > m.token {
			err = &StaleTokenError{m.keys[i], m.token, mark.V}
		} else if !mark.Valid || mark.V < floor { // Without strict mode, a narrow column cuts a value in silence.
			err = fmt.Errorf("fencing: %s did not store the mark of %q, so a column may be too narrow; create the "+
				"table with the statement from Schema(MySQL())", m.table, m.keys[i])
		}
	}
	return marks, err
}

// joinReaders inserts a missing row, because only a row can be locked.
//
// If a row's first insert is rolled back, the inserts that wait for it deadlock. Readers therefore take turns, under a
// named lock that all libraries share. One that sees the row may have inserted it, and must not queue behind them.
func (m mysqlMarks) joinReaders(ctx context.Context, key string, seen bool) (err error) {
	if !seen {
		name := fmt.Sprintf("SHA2(CONCAT_WS(' ', DATABASE(), '%s', '%x'), 256)", m.table, key)
		err = m.run(ctx, "SELECT GET_LOCK("+name+", @@innodb_lock_wait_timeout)", new(any))
		// Galera may refuse named locks. The row's lock alone keeps the mark safe.
		if code := mysqlCode(err); code != codeNotSupported && code != codeUnknownError {
			defer func() {
				lasting, cancel := cleanupContext(ctx)
				defer cancel()
				err = cmp.Or(err, m.run(lasting, "SELECT RELEASE_LOCK("+name+")", new(any)))
			}()
			if err != nil {
				return err
			}
		}
	}
	return m.run(ctx, fmt.Sprintf("INSERT IGNORE INTO %s (`key`, token) VALUES (X'%x', 0)", m.table, key))
}

// read looks each key up by itself. For a list of keys, the server may scan and lock the whole table.
func (m mysqlMarks) read(ctx context.Context, clause string) ([]sql.Null[uint64], error) {
	marks, results := make([]sql.Null[uint64], len(m.keys)), make([]any, len(m.keys))
	for i := range marks {
		results[i] = &marks[i]
	}
	err := m.run(ctx, "SELECT "+m.list(func(key string) string {
		return fmt.Sprintf("(SELECT token FROM %s WHERE `key` = X'%x'%s)", m.table, key, clause)
	}), results...)
	return marks, err
}

func (m mysqlMarks) list(item func(key string) string) string {
	items := make([]string, len(m.keys))
	for i, key := range m.keys {
		items[i] = item(key)
	}
	return strings.Join(items, ", ")
}

func (m mysqlMarks) run(ctx context.Context, statement string, results ...any) error {
	keys, err := strings.Join(m.keys, " "), sqlRunner(ctx, m.tx)(statement, nil, results...)
	if mysqlCode(err) == codeRecordChanged {
		// With innodb_snapshot_isolation, MariaDB refuses to lock a row that is newer than the snapshot.
		return &StaleSnapshotError{keys}
	} else if err != nil {
		return cannotLock(keys, err)
	}
	return nil
}
