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
	return fmt.Sprintf("fencing: token %d for %q is stale: token %d has already written; roll back", e.Token, e.Key, e.Mark)
}

// HTTPStatus returns 503, as for a lost lease. ticketing.HTTPStatus calls it.
func (e *StaleTokenError) HTTPStatus() int { return 503 }

// An Option changes how marks are kept.
type Option func(*options)

type options struct {
	table       string
	idleTimeout *time.Duration
}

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
	unwritten = ` WHERE NOT EXISTS (SELECT FROM {table} WHERE key = $1 AND token > 0)`

	raiseMark = `INSERT INTO {table} AS mark (key, token) SELECT $1::text, $2::bigint` +
		` FROM (SELECT count(pg_advisory_xact_lock(hashtextextended($1, 1)))` + unwritten + `) AS readers` +
		` ON CONFLICT (key) DO UPDATE SET token = GREATEST(mark.token, excluded.token) RETURNING token`

	joinReaders = `SELECT count(pg_advisory_xact_lock_shared(hashtextextended($1, 1)))` + unwritten

	// Only one reader inserts, because the others would wait for it. At stricter isolation levels every reader
	// inserts, which is how it detects an old snapshot.
	insertMark = `INSERT INTO {table} (key, token) SELECT $1::text, 0 WHERE CASE` +
		` WHEN EXISTS (SELECT FROM {table} WHERE key = $1) THEN false` +
		` WHEN current_setting('transaction_isolation') <> 'read committed' THEN true` +
		` ELSE pg_try_advisory_xact_lock(hashtextextended($1, 2)) END ON CONFLICT (key) DO NOTHING`

	shareMark = `SELECT COALESCE((SELECT token FROM {table} WHERE key = $1 FOR SHARE), 0)`
)

func advance(grant Grant, given []Option, run runner) error {
	o, err := apply(given)
	if err != nil {
		return err
	}
	keys, token := markKeys(grant), grant.Token()
	if len(keys) == 0 || token == 0 || token >= 1<<62 {
		return fmt.Errorf("fencing: invalid grant with token %d for %q; pass a ticket", token, keys)
	}
	if d := o.idleTimeout; d != nil {
		milliseconds := (*d + time.Millisecond - 1).Milliseconds()
		if err := run(nil, fmt.Sprint("SET LOCAL idle_in_transaction_session_timeout = ", milliseconds)); err != nil {
			return fmt.Errorf("fencing: cannot set the idle timeout: %w", err)
		}
	}
	for _, key := range keys {
		mark, err := lockMark(run, o.table, key, token, grant.Shared())
		if err != nil {
			return fmt.Errorf("fencing: cannot lock the mark of %q: %w", key, err)
		}
		if uint64(mark) > token {
			return &StaleTokenError{key, token, uint64(mark)}
		}
	}
	return nil
}

func lockMark(run runner, table, key string, token uint64, shared bool) (mark int64, err error) {
	in := func(statement string) string { return strings.ReplaceAll(statement, "{table}", table) }
	if !shared {
		err = run(&mark, in(raiseMark), key, int64(token))
		return mark, err
	}
	for _, statement := range []string{joinReaders, insertMark} {
		if err := run(nil, in(statement), key); err != nil {
			return 0, err
		}
	}
	err = run(&mark, in(shareMark), key)
	return mark, err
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
	return keys
}
