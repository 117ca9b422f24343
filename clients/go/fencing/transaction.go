package fencing

import (
	"cmp"
	"context"
	"database/sql/driver"
	"errors"
	"fmt"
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

// A Locker takes the lock of a [Transaction].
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
// already in a transaction, because that commit would come after the release. Work must not commit or roll back.
func Transaction[Tx any, T Ticket[T]](
	ctx context.Context, lock Locker[T], db any, work func(context.Context, Tx, T) error, options ...Option,
) error {
	if _, err := apply(options); err != nil {
		return err
	}
	begin, err := beginnerFor[Tx](ctx, db)
	if err != nil {
		return err
	}
	ticket, err := lock(ctx)
	if err != nil {
		return err
	}
	// The result of Do would include that of the release, whose failure the broker logs.
	_ = ticket.Do(ctx, func(ctx context.Context, ticket T) error {
		defer ticket.ReleaseNoWait()
		err = transact(ctx, ticket, begin, work, options)
		return nil
	})
	return err
}

func transact[Tx any, T Ticket[T]](
	ctx context.Context, ticket T, begin beginner[Tx],
	work func(context.Context, Tx, T) error, options []Option,
) error {
	// ctx may end the wait for a connection, but nothing later. database/sql would roll back in a goroutine of its
	// own, which the release could overtake, and an interrupted commit has no known outcome.
	lasting, cancel := context.WithCancel(context.WithoutCancel(ctx))
	defer cancel()
	keep := context.AfterFunc(ctx, cancel)
	tx, err := begin(lasting)
	if keep(); err != nil {
		return withLoss(fmt.Errorf("fencing: cannot begin a transaction: %w", cmp.Or(ctx.Err(), err)), ticket)
	}
	commit, rollback := endsOf(lasting, tx)
	if commit == nil {
		return fmt.Errorf("fencing: cannot commit a %T; begin a *sql.Tx, a pgx.Tx or a GORM transaction", tx)
	}
	defer rollback() // After a commit this does nothing. If it fails, the first error matters more.

	tx = withContext(ctx, tx)
	if err = Advance(ctx, tx, ticket, append([]Option{oneTicket}, options...)...); err != nil {
		return withLoss(withCancellation(ctx, err), ticket)
	}
	if err = work(ctx, tx, ticket); err != nil {
		return withLoss(err, ticket) // Callers may compare this error and that of the commit with ==.
	}
	if err = ctx.Err(); err != nil {
		if alreadyEnded(rollback()) {
			return withLoss(endedByWork(err), ticket)
		}
		err = fmt.Errorf("fencing: rolled back, because the context ended or the ticket was given up: %w", err)
		return withLoss(err, ticket)
	}
	return commit()
}

// Work gets the driver's own transaction, so nothing can refuse its Commit. The driver refuses all later statements.
func endedByWork(err error) error {
	return fmt.Errorf("fencing: the function ended the transaction itself, and if it called Commit, its writes are "+
		"stored; leave Commit and Rollback to fencing.Transaction: %w", err)
}

// withCancellation adds the end of ctx to the errors that lib/pq reports in its place.
func withCancellation(ctx context.Context, err error) error {
	const queryCanceled = "57014"
	var server interface{ SQLState() string }
	stopped := errors.Is(err, driver.ErrBadConn) || errors.As(err, &server) && server.SQLState() == queryCanceled
	if stopped && ctx.Err() != nil && !errors.Is(err, ctx.Err()) {
		return errors.Join(err, ctx.Err())
	}
	return err
}

// withLoss adds a lost lease to an error, which often says only that a context has ended.
func withLoss[T Ticket[T]](err error, ticket T) error {
	if lost := ticket.Err(); lost != nil && !errors.Is(err, lost) {
		return errors.Join(err, lost)
	}
	return err
}
