// Package fencing makes PostgreSQL reject the writes of a holder that has outlived its lease.
//
// The database keeps a mark for each key: the highest fencing token that has written under it. [Transaction] takes a
// lock and commits one fenced transaction under it. If you manage the transaction yourself, call [Advance] first in it,
// and release the lock only after the commit or the rollback. The table and its locks are the same as in the other
// ticketing libraries, so programs in several languages can share them.
package fencing

import (
	"context"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"time"
)

// DefaultTable is the name of the marks table without the [Table] option.
const DefaultTable = "ticketing_marks"

// A Grant is the part of a *ticketing.Ticket that fencing reads.
type Grant interface {
	Keys() []string
	Token() uint64
	Slot() (slot int, ok bool)
	Shared() bool
}

// StaleTokenError means that a later holder has already written. Roll the transaction back.
type StaleTokenError struct {
	Key         string
	Token, Mark uint64
}

func (e *StaleTokenError) Error() string {
	return fmt.Sprintf("fencing: token %d for %q is stale: token %d has already written; roll back. "+
		"If new holders are refused too, the mark may come from another cluster, as in a copied database; "+
		"give each cluster its own marks table", e.Token, e.Key, e.Mark)
}

// HTTPStatus returns 503, as for a lost lease. ticketing.HTTPStatus calls it.
func (e *StaleTokenError) HTTPStatus() int { return 503 }

// An Option changes how marks are kept.
type Option func(*options)

type options struct {
	table       string
	idleTimeout *time.Duration
	oneTicket   bool
}

// oneTicket allows an advisory lock for every key. A caller's own transaction may fence thousands of keys, whose
// advisory locks would fill PostgreSQL's lock table.
func oneTicket(o *options) { o.oneTicket = true }

// Table names another marks table: an unquoted name, optionally with a schema. Two clusters that share a
// database need separate tables.
func Table(name string) Option { return func(o *options) { o.table = name } }

// IdleTimeout makes the database close the connection if the transaction sends nothing for d, which may be up to
// 24 h. Without it, a holder that freezes blocks later holders for as long as its connection lives.
func IdleTimeout(d time.Duration) Option { return func(o *options) { o.idleTimeout = &d } }

var tableName = regexp.MustCompile(`^[A-Za-z_]\w{0,62}(\.[A-Za-z_]\w{0,62})?$`)

func apply(given []Option) (options, error) {
	o := options{table: DefaultTable}
	for _, option := range given {
		option(&o)
	}
	if !tableName.MatchString(o.table) { // The name becomes part of the SQL.
		return o, fmt.Errorf("fencing: invalid table name %q; use an unquoted name or schema.name", o.table)
	}
	if d := o.idleTimeout; d != nil && (*d <= 0 || *d > 24*time.Hour) {
		return o, fmt.Errorf("fencing: invalid idle timeout %v; it must be above 0 and at most 24 h", *d)
	}
	return o, nil
}

// Schema returns the statement that creates the marks table if it is missing.
func Schema(options ...Option) (string, error) {
	o, err := apply(options)
	if err != nil {
		return "", err
	}
	return "CREATE TABLE IF NOT EXISTS " + o.table + ` (key text COLLATE "C" PRIMARY KEY, token bigint NOT NULL)`, nil
}

// Advance raises the grant's marks to its token, and blocks other holders until the transaction ends. For a
// reader it only checks the mark, and blocks writers. It returns a [*StaleTokenError] if a later holder has
// written. After any error, roll the transaction back.
//
// The transaction is a *sql.Tx or a type that embeds one, a pgx.Tx, or the *gorm.DB of a GORM transaction. Advance
// refuses anything else, such as a pool or a connection, because a mark protects only its own transaction.
func Advance[Tx any](ctx context.Context, tx Tx, grant Grant, options ...Option) error {
	run, err := runnerFor(ctx, tx)
	if err != nil {
		return err
	}
	return advance(grant, options, run)
}

// PgxTx is the part of pgx.Tx that fencing uses. The type parameters keep this package independent of pgx, and
// the compiler infers them. Commit keeps out pools and bare connections, where a mark would protect nothing.
type PgxTx[Tag any, Row interface{ Scan(...any) error }] interface {
	Exec(ctx context.Context, sql string, args ...any) (Tag, error)
	QueryRow(ctx context.Context, sql string, args ...any) Row
	Commit(ctx context.Context) error
}

// AdvancePgx is [Advance] for a pgx.Tx, whose type the compiler checks.
func AdvancePgx[Tag any, Row interface{ Scan(...any) error }](ctx context.Context, tx PgxTx[Tag, Row], grant Grant, options ...Option) error {
	return Advance(ctx, tx, grant, options...)
}

// PostgreSQL cannot share the lock on a row that is missing or uncommitted. Until a key has been written, its
// readers and writers therefore also take an advisory lock.
const (
	// Each key takes its advisory lock and then its row before the next key, as in every library and release. A
	// serializable block must not look at the table, or it would conflict with the sales of other keys.
	// The look-up locks the row, so that nobody prunes it meanwhile. The result is the first stale mark, if there is one.
	raiseMarks = `WITH ticketing_raised AS (INSERT INTO {table} AS mark (key, token)` +
		` SELECT wanted.key, {token}::bigint FROM (VALUES {keys}) AS wanted (key) WHERE CASE` +
		` WHEN {oneTicket} AND current_setting('transaction_isolation') = 'serializable' THEN ` + awaitReaders +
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
	return strings.NewReplacer("{table}", o.table, "{idle}", idle, "{oneTicket}", fmt.Sprint(o.oneTicket)).Replace(template)
}

func advance(grant Grant, given []Option, run runner) error {
	o, err := apply(given)
	if err != nil {
		return err
	}
	keys, token := markKeys(grant), grant.Token()
	if len(keys) == 0 || token == 0 || token >= 1<<62 {
		return fmt.Errorf("fencing: invalid grant with token %d for %q; pass a ticket", token, keys)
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
		return fmt.Errorf("fencing: cannot lock the mark of %q: %w", key, err)
	}
	if uint64(mark) > token {
		return &StaleTokenError{key, token, uint64(mark)}
	}
	return nil
}

// markKeys returns a grant's marks in the order that every library uses, so that row locks cannot deadlock.
func markKeys(grant Grant) []string {
	keys := slices.Clone(grant.Keys())
	if slot, ok := grant.Slot(); ok {
		for i, key := range keys {
			keys[i] = fmt.Sprint(key, " ", slot) // Tokens rise per slot, and no key contains a space.
		}
	}
	slices.Sort(keys)
	return slices.Compact(keys) // One statement cannot update a row twice.
}
