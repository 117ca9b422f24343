package fencing

import (
	"context"
	"database/sql"
	"database/sql/driver"
	"errors"
	"fmt"
	"io"
	"net"
	"slices"
	"strings"
	"time"
)

// PostgreSQL cannot share the lock on a row that is missing or uncommitted. Until a key has been written, its
// readers and writers therefore also take an advisory lock.
const (
	// Each key takes its advisory lock and then its row before the next key, as in every library and release. A
	// serializable block must not look at the table, or it would conflict with the sales of other keys.
	// The look-up locks the row, so that nobody prunes it meanwhile. The result is the first stale mark, if there is one.
	raiseMarks = `WITH ticketing_raised AS (INSERT INTO {table} AS mark (key, token)` +
		` SELECT wanted.key, {token}::bigint FROM (VALUES {keys}) AS wanted (key) WHERE CASE` +
		` WHEN {inBlock} AND current_setting('transaction_isolation') = 'serializable' THEN ` + awaitReaders +
		` WHEN (SELECT true FROM {table} AS known WHERE known.key = wanted.key AND known.token > 0 FOR NO KEY UPDATE)` +
		` THEN true ELSE ` + awaitReaders + ` END` +
		` ON CONFLICT (key) DO UPDATE SET token = GREATEST(mark.token, excluded.token) RETURNING token, key)` +
		` SELECT {columns} FROM ticketing_raised{idle} ORDER BY token = {token}::bigint, key COLLATE "C" LIMIT 1`

	awaitReaders = `pg_advisory_xact_lock(hashtextextended(wanted.key, 1)) IS NOT NULL`

	// Only one reader inserts, because the others would wait for it. At stricter isolation levels every reader
	// inserts, which is how it detects an old snapshot. The result is -1 if the statement's snapshot has no row.
	joinReaders = `WITH ticketing_added AS (INSERT INTO {table} (key, token) SELECT $1::text, 0 WHERE CASE` +
		` WHEN current_setting('transaction_isolation') <> 'read committed' THEN true` +
		` WHEN EXISTS ` + sharedMark + ` THEN false` +
		` WHEN pg_advisory_xact_lock_shared(hashtextextended($1::text, 1)) IS NOT NULL` +
		` THEN pg_try_advisory_xact_lock(hashtextextended($1::text, 2)) END ON CONFLICT (key) DO NOTHING RETURNING token)` +
		` SELECT COALESCE(token, ` + sharedMark + `, -1) FROM (SELECT max(token) AS token FROM ticketing_added) AS added{idle}`

	rereadMark = `SELECT COALESCE(` + sharedMark + `, 0)`

	sharedMark = `(SELECT token FROM {table} WHERE key = $1::text FOR SHARE)`
)

// statement fills in the table and the idle timeout, which thus costs no round trip of its own.
func (o options) statement(template string) string {
	var idle string
	if d := o.idleTimeout; d != nil {
		milliseconds := (*d + time.Millisecond - 1).Milliseconds()
		idle = fmt.Sprintf(", set_config('idle_in_transaction_session_timeout', '%d', true)", milliseconds)
	}
	return strings.NewReplacer("{table}", o.table, "{idle}", idle, "{inBlock}", fmt.Sprint(o.inBlock)).Replace(template)
}

func advancePostgreSQL(run runner, grant Grant, o options) error {
	keys, token, err := marksOf(grant)
	if err != nil {
		return err
	}
	if !grant.Shared() {
		return raise(run, o, keys, token)
	}
	for _, key := range keys {
		if err := check(run, o, key, token); err != nil {
			return err
		}
	}
	return nil
}

func raise(run runner, o options, keys []string, token uint64) error {
	var args []any
	rows := make([]string, len(keys))
	for i, key := range keys {
		args = append(args, key)
		rows[i] = fmt.Sprintf("($%d::text)", len(args))
	}
	var mark int64
	key := strings.Join(keys, " ") // A statement that fails does not say at which key.
	// Programs' SQL mocks expect a key and then the token, and answer with one column.
	args = append(args, int64(token))
	columns, results := "token", []any{&mark}
	if len(keys) > 1 {
		columns, results = "token, key", append(results, &key)
	}
	fill := strings.NewReplacer("{keys}", strings.Join(rows, ", "), "{token}", fmt.Sprint("$", len(args)), "{columns}", columns)
	err := run(fill.Replace(o.statement(raiseMarks)), args, results...)
	return verdict(key, token, mark, err)
}

func check(run runner, o options, key string, token uint64) error {
	var mark int64
	err := run(o.statement(joinReaders), []any{key}, &mark)
	if err == nil && mark < 0 {
		// The key's first writer may have committed while this reader waited. Only a new statement can see that.
		err = run(o.statement(rereadMark), []any{key}, &mark)
	}
	return verdict(key, token, mark, err)
}

func verdict(key string, token uint64, mark int64, err error) error {
	if err != nil {
		return cannotLock(key, err)
	}
	if uint64(mark) > token {
		return &StaleTokenError{key, token, uint64(mark)}
	}
	return nil
}

// withDatabases names the supported databases, unless an error comes from PostgreSQL or says nothing about the server.
// A driver that this package does not know may wrap one for PostgreSQL, so only a statement can show the mistake.
func withDatabases(err error) error {
	neutral := []error{context.Canceled, driver.ErrBadConn, sql.ErrTxDone, sql.ErrConnDone, io.EOF, io.ErrUnexpectedEOF}
	if err == nil || errors.As(err, new(interface{ SQLState() string })) || errors.As(err, new(net.Error)) ||
		slices.ContainsFunc(neutral, func(other error) bool { return errors.Is(err, other) }) {
		return err
	}
	return fmt.Errorf("%w; the statement was for PostgreSQL: pass the option fencing.MySQL() for MySQL or MariaDB, "+
		"which are the only other supported databases", err)
}
