package fencing

import (
	"cmp"
	"context"
	"database/sql/driver"
	"errors"
	"fmt"
	"reflect"
	"time"
)

// A Ticket is the part of a *ticketing.Ticket that [Transaction] uses. The compiler infers the type parameters in this
// file. They keep the package free of dependencies, for programs that only check the tokens of others.
type Ticket[T any] interface {
	Grant
	Do(context.Context, func(context.Context, T) error) error
	Err() error
	ReleaseNoWait() error
}

// A Broker is the part of a *ticketing.Broker that [Lock] uses.
type Broker[T, LockOption any] interface {
	LockAll(context.Context, []string, ...LockOption) (T, error)
}

// A Locker takes the lock of a [Transaction]. On [MySQL], it may return a ticket that has fenced earlier transactions
// only if the driver's clientFoundRows is off, as by default. The block could not notice such a ticket otherwise.
type Locker[T any] func(context.Context) (T, error)

// Lock returns a Locker for one key of a *ticketing.Broker, with options such as ticketing.MaxWait.
func Lock[T, LockOption any](broker Broker[T, LockOption], key string, options ...LockOption) Locker[T] {
	return LockAll(broker, []string{key}, options...)
}

// LockAll is like [Lock] for a set of keys.
func LockAll[T, LockOption any](broker Broker[T, LockOption], keys []string, options ...LockOption) Locker[T] {
	return func(ctx context.Context) (T, error) { return broker.LockAll(ctx, keys, options...) }
}

// Transaction takes a lock, begins a transaction, advances the marks, calls work, commits and releases the lock.
//
// It returns nil if the database committed, and otherwise an error. Only a connection that breaks during the commit
// leaves the outcome unknown; the error is then the driver's. It rolls back if work fails or panics, if ctx ends, or if
// the lease is lost. It never repeats work, and does not wait for the reply to the release.
//
// The type of db decides the type of work's transaction:
//
//	*sql.DB or *sql.Conn               *sql.Tx
//	*pgxpool.Pool or *pgx.Conn         pgx.Tx
//	*gorm.DB                           *gorm.DB
//	func(context.Context) (Tx, error)  Tx, which is one of these or embeds one
//
// Use the function to choose an isolation level, and pass its context to the driver. Transaction refuses a db that is
// already in a transaction, because that commit would come after the release.
//
// The call fails if work ends the transaction, and the error says what is stored. PostgreSQL refuses such a commit.
// On [MySQL], a deadlock also ends the transaction, and db cannot be a function.
func Transaction[Tx any, T Ticket[T]](
	ctx context.Context, lock Locker[T], db any, work func(context.Context, Tx, T) error, options ...Option,
) error {
	o, err := apply(options)
	if err != nil {
		return err
	}
	o.mysql, o.inBlock = o.mysql || usesMySQL(db), true
	if err := checkDatabase[Tx](ctx, db, o); err != nil {
		return err
	}
	ticket, err := lock(ctx)
	if err != nil {
		return err
	}
	// The result of Do would include that of the release, whose failure the broker logs.
	_ = ticket.Do(ctx, func(ctx context.Context, ticket T) error {
		defer ticket.ReleaseNoWait()
		var committing bool
		block := func(handle any) error { return transact(ctx, ticket, handle, work, o, &committing) }
		err = checkIdle[Tx](ctx, db, o) // A transaction may have begun during the wait.
		if err == nil && !o.mysql {
			err = block(db)
		} else if err == nil {
			change, restore := mysqlSettings(o.idleLimit(ticket))
			err = inMySQLSession(ctx, reserverFor[Tx](db), change, restore, block)
		}
		// The error often says only that a context has ended. A loss promises a rollback, but a failed commit may be stored.
		if err != nil && !committing && ticket.Err() != nil && !errors.Is(err, ticket.Err()) {
			err = errors.Join(err, ticket.Err())
		}
		return nil
	})
	return err
}

// checkDatabase finds a mistake before the wait for the lock.
func checkDatabase[Tx any](ctx context.Context, db any, o options) error {
	if isNil(db) {
		return fmt.Errorf("fencing: this %T is nil; open the database first", db)
	}
	begin, _ := beginnerFor[Tx](db)
	switch err := checkIdle[Tx](ctx, db, o); {
	case err != nil:
		return err
	case begin == nil:
		return fmt.Errorf("fencing: cannot begin a %v on a %T; use a *sql.Tx with a *sql.DB, a pgx.Tx with a pgx "+
			"pool or connection, or a *gorm.DB with a *gorm.DB", reflect.TypeFor[Tx](), db)
	case o.mysql && reserverFor[Tx](db) == nil:
		return fmt.Errorf("fencing: cannot use a %T on MySQL or MariaDB, because the block needs the connection to "+
			"restore its settings; pass a *sql.DB, *sql.Conn or *gorm.DB, and set an isolation level in its DSN", db)
	}
	return nil
}

// checkIdle fails if db is in a transaction. PostgreSQL would only warn about a second BEGIN, and MySQL would commit.
func checkIdle[Tx any](ctx context.Context, db any, o options) error {
	_, connection := beginnerFor[Tx](db)
	switch open, err := inTransaction(ctx, connection, o.mysql); {
	case err != nil:
		return cannotBegin(ctx, err)
	case open:
		return fmt.Errorf("fencing: this %T is already in a transaction, whose commit would come after the release; pass "+
			"the pool or a connection that nothing else uses, or use Advance in your own transaction", db)
	}
	return nil
}

func cannotBegin(ctx context.Context, err error) error {
	return fmt.Errorf("fencing: cannot begin a transaction: %w", cmp.Or(ctx.Err(), err))
}

func transact[Tx any, T Ticket[T]](
	ctx context.Context, ticket T, db any, work func(context.Context, Tx, T) error, o options, committing *bool,
) error {
	begin, _ := beginnerFor[Tx](db)
	// ctx may end the wait for a connection, but nothing later. database/sql would roll back in a goroutine of its
	// own, which the release could overtake, and an interrupted commit has no known outcome.
	lasting, cancel := context.WithCancel(context.WithoutCancel(ctx))
	defer cancel()
	keep := context.AfterFunc(ctx, cancel)
	tx, err := begin(lasting)
	if keep(); err != nil {
		return cannotBegin(ctx, err)
	}
	commit, rollback := endsOf(lasting, tx)
	if commit == nil {
		return fmt.Errorf("fencing: cannot commit a %T; begin a *sql.Tx, a pgx.Tx or a GORM transaction", tx)
	}
	defer rollback() // After a commit this does nothing. If it fails, the first error matters more.

	tx = withContext(ctx, tx)
	began := time.Now()
	m, err := marksOf(tx, ticket, o)
	if err != nil {
		return err
	}
	if err = m.advance(ctx); err != nil {
		return withCancellation(ctx, err)
	}
	err = work(ctx, tx, ticket)
	problem := m.checkGuard(lasting)
	if err = explain(err, problem, o.mysql); err == nil && ctx.Err() != nil {
		return fmt.Errorf("fencing: rolled back, because the context ended or the ticket was given up: %w", ctx.Err())
	} else if err == nil {
		*committing = true
		err = commit()
		problem = err
	}
	limit, _ := o.idleLimit(ticket)
	return withIdleNote(err, problem, limit, time.Since(began))
}

// withCancellation adds the end of ctx to the errors that lib/pq reports in its place.
func withCancellation(ctx context.Context, err error) error {
	const queryCanceled = "57014"
	stopped := errors.Is(err, driver.ErrBadConn) || sqlState(err) == queryCanceled
	if stopped && ctx.Err() != nil && !errors.Is(err, ctx.Err()) {
		return errors.Join(err, ctx.Err())
	}
	return err
}
