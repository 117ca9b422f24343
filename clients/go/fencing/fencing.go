// Package fencing makes PostgreSQL, MySQL or MariaDB reject the writes of a holder that has outlived its lease.
//
// The database keeps a mark for each key, and for each slot of a semaphore: the highest fencing token that has written
// under it. [Transaction] takes a lock and commits one fenced transaction under it. If you manage the transaction
// yourself, call [Advance] first in it, and release the lock only after the commit or the rollback. The table and its
// locks are the same as in the other ticketing libraries, so programs in several languages can share them.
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

// A Grant is the part of a *ticketing.Ticket that fencing reads. If it also has a Lease method, that gives the default
// of [IdleTimeout]. Otherwise its lease counts as 30 s.
//
// A permit must also have the ticket's method Slots() []int, because Slot names only the lowest of its slots.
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
	table string
	// idle is nil unless the caller has chosen, and points to noLimit after NoIdleTimeout.
	idle  *time.Duration
	mysql bool
	// inBlock says that the transaction is new and has one ticket. On MySQL it then has no snapshot. On PostgreSQL it can
	// take an advisory lock for every key, whereas the thousands of keys of a caller's own could fill the lock table.
	inBlock bool
}

// MySQL says that the database is MySQL or MariaDB, and not PostgreSQL. It is needed where the package cannot see the
// driver: in [Schema], for a *sql.Tx in [Advance], and for a wrapper around go-sql-driver/mysql or its *sql.DB.
func MySQL() Option { return func(o *options) { o.mysql = true } }

// Table names another marks table: an unquoted name, optionally with a schema. Two clusters that share a
// database need separate tables.
func Table(name string) Option { return func(o *options) { o.table = name } }

// IdleTimeout makes the database close the connection if the transaction sends nothing for d, which may be up to
// 24 h. This frees the key of a frozen holder. The default is the lease, or the server's own limit if that is shorter.
//
// MySQL and MariaDB round d up to whole seconds. There, only [Transaction] sets a limit.
func IdleTimeout(d time.Duration) Option { return func(o *options) { o.idle = &d } }

// NoIdleTimeout leaves the server's own limit as it is. Without one, a holder that freezes blocks later holders for as
// long as its connection lives.
func NoIdleTimeout() Option { return func(o *options) { o.idle = &noLimit } }

var noLimit time.Duration

// idleLimit returns the limit for a grant's transaction, or 0. A limit that is not chosen yields to a stricter one.
func (o options) idleLimit(grant Grant) (limit time.Duration, chosen bool) {
	if o.idle != nil {
		return *o.idle, true
	} else if ticket, ok := grant.(interface{ Lease() time.Duration }); ok {
		return ticket.Lease(), false
	}
	return 30 * time.Second, false
}

var tableName = regexp.MustCompile(`^[A-Za-z_]\w{0,62}(\.[A-Za-z_]\w{0,62})?$`)

func apply(given []Option) (options, error) {
	o := options{table: DefaultTable}
	for _, option := range given {
		option(&o)
	}
	if !tableName.MatchString(o.table) { // The name becomes part of the SQL.
		return o, fmt.Errorf("fencing: invalid table name %q; use an unquoted name or schema.name", o.table)
	}
	if d := o.idle; d != nil && d != &noLimit && (*d <= 0 || *d > 24*time.Hour) {
		return o, fmt.Errorf("fencing: invalid idle timeout %v; it must be above 0 and at most 24 h, or use NoIdleTimeout", *d)
	}
	return o, nil
}

// Schema returns the statement that creates the marks table if it is missing.
func Schema(options ...Option) (string, error) {
	o, err := apply(options)
	if err != nil {
		return "", err
	}
	if o.mysql {
		return "CREATE TABLE IF NOT EXISTS " + o.table + mysqlColumns, nil
	}
	return "CREATE TABLE IF NOT EXISTS " + o.table + ` (key text COLLATE "C" PRIMARY KEY, token bigint NOT NULL)`, nil
}

// Advance raises the grant's marks to its token, and blocks other holders until the transaction ends. For a
// reader it only checks the mark, and blocks writers. It returns a [*StaleTokenError] if a later holder has
// written. After any error, roll the transaction back.
//
// The transaction is a *sql.Tx or a type that embeds one, a pgx.Tx, or the *gorm.DB of a GORM transaction. Advance
// refuses anything else, such as a pool or a connection, because a mark protects only its own transaction.
//
// On [MySQL], it returns a [*StaleSnapshotError] if the transaction began reading before an earlier holder committed.
func Advance[Tx any](ctx context.Context, tx Tx, grant Grant, options ...Option) error {
	o, err := apply(options)
	if err != nil {
		return err
	}
	m, err := marksOf(tx, grant, o)
	if err != nil {
		return err
	}
	return m.advance(ctx)
}

// marks are those of one grant in one transaction.
type marks struct {
	runner
	options
	grant Grant
	keys  []string
	token uint64
}

func marksOf(tx any, grant Grant, o options) (m marks, err error) {
	m = marks{options: o, grant: grant, token: grant.Token()}
	if m.keys, err = markKeys(grant); err != nil {
		return m, err
	}
	m.mysql = o.mysql || usesMySQL(tx)
	if m.runner, err = runnerFor(tx); err == nil && (len(m.keys) == 0 || m.token == 0 || m.token >= 1<<62) {
		err = fmt.Errorf("fencing: invalid grant with token %d for %q; pass a ticket", m.token, m.name())
	}
	return m, err
}

// advance locks and checks the marks. In a block, it also leaves the guard.
func (m marks) advance(ctx context.Context) error {
	if m.mysql {
		return mysqlMarks{m}.advance(ctx)
	}
	return postgresMarks{m}.advance(ctx)
}

// name stands for all marks in a message. It omits the slots, of which there can be thousands.
func (m marks) name() string { return strings.Join(m.grant.Keys(), " ") }

func cannotLock(key string, err error) error {
	return fmt.Errorf("fencing: cannot lock the mark of %q: %w", key, err)
}

// markKeys returns a grant's marks in the order that every library uses, so that row locks cannot deadlock.
func markKeys(grant Grant) ([]string, error) {
	keys := slices.Clone(grant.Keys())
	if lowest, isPermit := grant.Slot(); isPermit {
		permit, ok := grant.(interface{ Slots() []int })
		if !ok || !slices.Contains(permit.Slots(), lowest) {
			return nil, fmt.Errorf("fencing: cannot fence the permit: its slot %d may be only the first of several; "+
				"pass the ticket itself, or give %T the ticket's Slots() []int", lowest, grant)
		}
		keys = nil
		for _, key := range grant.Keys() {
			for _, slot := range permit.Slots() {
				keys = append(keys, fmt.Sprint(key, " ", slot)) // Tokens rise per slot, and no key contains a space.
			}
		}
	}
	slices.Sort(keys)
	return slices.Compact(keys), nil // One statement cannot update a row twice.
}
