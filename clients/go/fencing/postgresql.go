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
	// Each key takes its advisory lock and then its row before the next key, as in every library. A serializable
	// block must not look at the table, or it would conflict with the sales of other keys.
	// The look-up locks the row, so that nobody prunes it meanwhile.
	// A slot's mark, which has a space, has no readers. Advisory locks on thousands would fill the server's lock table.
	raiseMarks = `WITH ticketing_raised AS (INSERT INTO {table} AS mark (key, token)` +
		` SELECT wanted.key, {token}::bigint FROM (VALUES {keys}) AS wanted (key) WHERE CASE` +
		` WHEN strpos(wanted.key, ' ') > 0 THEN true` +
		` WHEN {inBlock} AND current_setting('transaction_isolation') = 'serializable' THEN ` + awaitReaders +
		` WHEN (SELECT true FROM {table} AS known WHERE known.key = wanted.key AND known.token > 0 FOR NO KEY UPDATE)` +
		` THEN true ELSE ` + awaitReaders + ` END` +
		` ON CONFLICT (key) DO UPDATE SET token = GREATEST(mark.token, excluded.token) RETURNING token, key)` +
		` SELECT token, key FROM ticketing_raised{idle}`

	awaitReaders = `pg_advisory_xact_lock(hashtextextended(wanted.key, 1)) IS NOT NULL`

	// Only one reader inserts, because the others would wait for it. At stricter isolation levels every reader
	// inserts, which is how it detects an old snapshot. The result is -1 if the statement's snapshot has no row.
	joinReaders = `WITH ticketing_added AS (INSERT INTO {table} (key, token) SELECT {key}, 0 WHERE CASE` +
		` WHEN current_setting('transaction_isolation') <> 'read committed' THEN true` +
		` WHEN EXISTS ` + sharedMark + ` THEN false` +
		` WHEN pg_advisory_xact_lock_shared(hashtextextended({key}, 1)) IS NOT NULL` +
		` THEN pg_try_advisory_xact_lock(hashtextextended({key}, 2)) END ON CONFLICT (key) DO NOTHING RETURNING token)` +
		` SELECT token FROM (SELECT COALESCE(max(token), ` + sharedMark + `, -1) AS token FROM ticketing_added) AS found{idle}`

	rereadMark = `SELECT COALESCE(` + sharedMark + `, 0)`

	sharedMark = `(SELECT token FROM {table} WHERE key = {key} FOR SHARE)`
)

// idleSetting returns the idle limit as a further item of FROM, so that it costs no round trip of its own.
func idleSetting(limit time.Duration, chosen bool) string {
	const name = "'idle_in_transaction_session_timeout'"
	if limit == 0 {
		return ""
	}
	value := fmt.Sprint((limit + time.Millisecond - 1).Milliseconds())
	if !chosen {
		value = "LEAST(" + value + ", NULLIF(1000 * extract(epoch FROM current_setting(" + name + ")::interval), 0))"
	}
	return ", set_config(" + name + ", " + value + "::bigint::text, true)"
}

type postgresMarks struct{ marks }

// statement fills in a template. The token and the keys are SQL expressions.
func (m postgresMarks) statement(template, token string, keys ...string) string {
	return strings.NewReplacer("{table}", m.table, "{idle}", idleSetting(m.idleLimit(m.grant)),
		"{inBlock}", fmt.Sprint(m.inBlock), "{token}", token, "{key}", keys[0],
		"{keys}", "("+strings.Join(keys, "), (")+")").Replace(template)
}

func (m postgresMarks) advance(ctx context.Context) error {
	if m.inBlock {
		if current, err := m.advanceAndGuard(ctx); err != nil || current == int64(len(m.keys)) {
			return m.verdict(m.name(), 0, err)
		}
	}
	if !m.grant.Shared() {
		return m.raise(ctx)
	}
	for _, key := range m.keys {
		var mark int64
		err := m.queryRow(ctx, m.statement(joinReaders, "", "$1::text"), key).Scan(&mark)
		if err == nil && mark < 0 {
			// The key's first writer may have committed while this reader waited. Only a new statement can see that.
			err = m.queryRow(ctx, m.statement(rereadMark, "", "$1::text"), key).Scan(&mark)
		}
		if err := m.verdict(key, mark, err); err != nil {
			return err
		}
	}
	return nil
}

// advanceAndGuard sends the commit guard and the marks as one script, which has no parameters and returns only the
// number of current marks. If that is too low, advance finds the reason.
func (m postgresMarks) advanceAndGuard(ctx context.Context) (current int64, err error) {
	literals := make([]string, len(m.keys))
	for i, key := range m.keys {
		// convert_from has the collation "C", with which a column of another collation cannot use its index. The default
		// collation yields to that of the column once it has passed through VALUES or a subquery.
		literals[i] = fmt.Sprintf(`convert_from(decode('%x', 'hex'), 'UTF8') COLLATE "default"`, key)
	}
	// A writer's keys get no subqueries, because PostgreSQL needs seconds to plan one for each slot of a large weight.
	template := raiseMarks
	if m.grant.Shared() {
		template, literals[0] = joinReaders, "(SELECT "+literals[0]+")"
	}
	template = declareGuard + "; " + template + " WHERE token BETWEEN 0 AND {token}"
	return m.exec(ctx, m.statement(template, fmt.Sprint(m.token), literals...))
}

func (m postgresMarks) raise(ctx context.Context) error {
	const staleFirst = ` ORDER BY token = {token}::bigint, key COLLATE "C" LIMIT 1`
	args, parameters := []any{int64(m.token)}, make([]string, len(m.keys))
	for i, key := range m.keys {
		args = append(args, key)
		parameters[i] = fmt.Sprintf("$%d::text", len(args))
	}
	var mark int64
	key := m.name() // A statement that fails does not say at which key.
	err := m.queryRow(ctx, m.statement(raiseMarks+staleFirst, "$1", parameters...), args...).Scan(&mark, &key)
	return m.verdict(key, mark, err)
}

func (m postgresMarks) verdict(key string, mark int64, err error) error {
	switch _, isPgx := m.runner.(pgxRunner); {
	case err != nil && isPgx:
		return cannotLock(key, err)
	case err != nil:
		return cannotLock(key, withDatabases(err))
	case uint64(mark) > m.token:
		return &StaleTokenError{key, m.token, uint64(mark)}
	}
	return nil
}

// withDatabases names the supported databases, unless an error comes from PostgreSQL or says nothing about the server.
// A driver that this package does not know may wrap one for PostgreSQL, so only a statement can show the mistake.
func withDatabases(err error) error {
	neutral := []error{context.Canceled, driver.ErrBadConn, sql.ErrTxDone, sql.ErrConnDone, io.EOF, io.ErrUnexpectedEOF}
	if err == nil || sqlState(err) != "" || errors.As(err, new(net.Error)) ||
		slices.ContainsFunc(neutral, func(other error) bool { return errors.Is(err, other) }) {
		return err
	}
	return fmt.Errorf("%w; the statement was for PostgreSQL: pass the option fencing.MySQL() for MySQL or MariaDB, "+
		"which are the only other supported databases", err)
}

// sqlState returns the code of an error from PostgreSQL, or "".
func sqlState(err error) string {
	var server interface{ SQLState() string }
	if errors.As(err, &server) {
		return server.SQLState()
	}
	return ""
}
