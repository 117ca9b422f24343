package fencing

import (
	"cmp"
	"context"
	"database/sql"
	"database/sql/driver"
	"errors"
	"fmt"
	"reflect"
	"strings"
)

// This file recognises the transactions of pgx and GORM by their shape, so that the module depends on neither.
// tests/libraries/go/test_fencing.py runs it against both.

// A runner runs one statement. It scans the only row into results, if any are wanted.
type runner func(statement string, args []any, results ...any) error

// Commit keeps out pools and bare connections.
type (
	sqlTx interface {
		// GORM's QueryRowContext hides a failure to prepare the statement, and its Scan then panics.
		QueryContext(ctx context.Context, query string, args ...any) (*sql.Rows, error)
		Commit() error
	}
	sqlExecutor interface {
		ExecContext(ctx context.Context, query string, args ...any) (sql.Result, error)
	}
	pgxCommitter interface{ Commit(context.Context) error }
	scanner      interface{ Scan(...any) error }
)

func runnerFor(ctx context.Context, given any) (runner, error) {
	tx := given
	if pool := gormPool(given); pool != nil {
		if err := gormError(given); err != nil {
			return nil, fmt.Errorf("fencing: the transaction has already failed: %w", err)
		}
		tx = pool
	}
	if !isNil(tx) {
		switch tx := tx.(type) {
		case sqlTx:
			return func(statement string, args []any, results ...any) error {
				return withDatabases(sqlRunner(ctx, tx)(statement, args, results...))
			}, nil
		case pgxCommitter:
			if run := pgxRunner(ctx, reflect.ValueOf(tx)); run != nil {
				return run, nil
			}
		}
	}
	return nil, fmt.Errorf("fencing: this %T is not an open transaction; begin one, and pass its *sql.Tx, "+
		"pgx.Tx or *gorm.DB", given)
}

// usesMySQL reports whether a database or a transaction names MySQL's driver. It sends no statement.
func usesMySQL(db any) (uses bool) {
	defer func() { _ = recover() }() // A test's placeholder, such as a zero sql.DB, panics when asked for its driver.
	isMySQL := func(part any) bool {
		return !isNil(part) && reflect.Indirect(reflect.ValueOf(part)).Type().PkgPath() == "github.com/go-sql-driver/mysql"
	}
	switch db := db.(type) {
	case *sql.DB:
		return db != nil && isMySQL(db.Driver())
	case *sql.Conn:
		return db != nil && db.Raw(func(conn any) error { uses = isMySQL(conn); return nil }) == nil && uses
	case interface{ Name() string }: // GORM's dialect
		return gormPool(db) != nil && db.Name() == "mysql"
	}
	return false
}

// unprepared returns the transaction behind a *gorm.DB. With PrepareStmt, GORM would keep every distinct statement.
func unprepared(tx any) any {
	pool := gormPool(tx)
	if pool == nil {
		return tx
	} else if inner := field(reflect.ValueOf(pool), "Tx"); inner.IsValid() {
		return inner.Interface()
	}
	return pool
}

// field returns an exported field of the struct that v points to, or the zero Value.
func field(v reflect.Value, name string) reflect.Value {
	if v.Kind() != reflect.Pointer || v.Elem().Kind() != reflect.Struct {
		return reflect.Value{}
	}
	return v.Elem().FieldByName(name)
}

func sqlRunner(ctx context.Context, tx sqlTx) runner {
	return func(statement string, args []any, results ...any) error {
		rows, err := tx.QueryContext(ctx, statement, args...)
		if err != nil {
			return err
		}
		if len(results) == 0 {
			return rows.Close()
		}
		if !rows.Next() {
			return cmp.Or(rows.Err(), sql.ErrNoRows)
		}
		return cmp.Or(rows.Scan(results...), rows.Close())
	}
}

// pgxRunner returns nil if tx lacks the QueryRow of a pgx.Tx, whose result has a type that only pgx can name.
func pgxRunner(ctx context.Context, tx reflect.Value) runner {
	queryRow := tx.MethodByName("QueryRow")
	if !queriesRow(queryRow) {
		return nil
	}
	return func(statement string, args []any, results ...any) error {
		in := []reflect.Value{reflect.ValueOf(ctx), reflect.ValueOf(statement), reflect.ValueOf(args)}
		return queryRow.CallSlice(in)[0].Interface().(scanner).Scan(results...)
	}
}

// execute runs a script in a transaction that runnerFor accepts, and returns the number of its last statement's rows.
func execute(ctx context.Context, tx any, script string) (int64, error) {
	if tx, ok := unprepared(tx).(sqlExecutor); ok {
		result, err := tx.ExecContext(ctx, script)
		if err != nil {
			return 0, err
		}
		return result.RowsAffected()
	}
	exec := reflect.ValueOf(tx).MethodByName("Exec")
	if !exec.IsValid() {
		return 0, fmt.Errorf("this %T has no method Exec or ExecContext; embed the driver's transaction in it", tx)
	}
	out := exec.Call([]reflect.Value{reflect.ValueOf(ctx), reflect.ValueOf(script)})
	err, _ := out[1].Interface().(error)
	return out[0].Interface().(interface{ RowsAffected() int64 }).RowsAffected(), err
}

// queriesRow reports whether a method takes a context, a statement and its arguments, and returns a row.
func queriesRow(method reflect.Value) bool {
	if !method.IsValid() {
		return false
	}
	t := method.Type()
	return t.NumIn() == 3 && t.IsVariadic() && t.In(0) == reflect.TypeFor[context.Context]() &&
		t.In(1) == reflect.TypeFor[string]() && t.In(2) == reflect.TypeFor[[]any]() &&
		t.NumOut() == 1 && t.Out(0).Implements(reflect.TypeFor[scanner]())
}

type (
	beginner[Tx any] func(context.Context) (Tx, error)

	gormDB[DB any] interface {
		WithContext(context.Context) DB
		Begin(...*sql.TxOptions) DB
		Commit() DB
		Rollback() DB
	}
)

// beginnerFor returns the function that begins a transaction on db, or nil, and the pool or connection that it uses.
func beginnerFor[Tx any](db any) (begin beginner[Tx], connection any) {
	connection = db
	switch db := db.(type) {
	case func(context.Context) (Tx, error):
		begin = db
	case interface {
		BeginTx(context.Context, *sql.TxOptions) (Tx, error)
	}:
		begin = func(ctx context.Context) (Tx, error) { return db.BeginTx(ctx, nil) }
	case interface {
		Begin(context.Context) (Tx, error)
	}:
		begin = db.Begin
	case gormDB[Tx]:
		if pool := gormPool(db); pool != nil {
			connection = pool
			begin = func(ctx context.Context) (Tx, error) {
				tx := any(db.WithContext(ctx)).(gormDB[Tx]).Begin()
				return tx, gormError(tx)
			}
		}
	}
	return begin, connection
}

// inTransaction costs nothing for a pool, so the callers that a rush refuses do not reach the database.
func inTransaction(ctx context.Context, db any, mysql bool) (bool, error) {
	switch db := db.(type) {
	case sqlTx, pgxCommitter:
		return true, nil
	case *sql.Conn:
		if mysql {
			return askMySQL(ctx, db)
		}
		var status byte
		if err := db.Raw(func(conn any) error { status = pgxStatus(conn); return nil }); err != nil {
			return false, err
		}
		if status == unknown {
			return askServer(ctx, db)
		}
		return status != idle, nil
	}
	status := pgxStatus(db)
	return status != unknown && status != idle, nil
}

// askServer reports whether a connection is in a transaction, for a driver that does not tell.
func askServer(ctx context.Context, db *sql.Conn) (bool, error) {
	// The times are equal in a transaction's first message. Some drivers send several messages for one statement,
	// and then only a second statement shows whether the two share a transaction.
	const probe = "SELECT transaction_timestamp()::text, transaction_timestamp() = statement_timestamp()"
	var began [2]string
	for i := range began {
		var first bool
		if err := db.QueryRowContext(ctx, probe).Scan(&began[i], &first); err != nil || first {
			return false, withDatabases(err)
		}
	}
	return began[0] == began[1], nil
}

const unknown, idle byte = 0, 'I'

// pgxStatus returns the transaction status that the server last sent on an open pgx connection, or else unknown.
func pgxStatus(db any) byte {
	// A wrapper leads to a *pgx.Conn, which leads to the connection that knows the server's state.
	for _, name := range []string{"Conn", "PgConn"} {
		if method := reflect.ValueOf(db).MethodByName(name); method.IsValid() &&
			method.Type().NumIn() == 0 && method.Type().NumOut() == 1 {
			db = method.Call(nil)[0].Interface()
		}
		if isNil(db) {
			return unknown
		}
	}
	connection, single := db.(interface {
		TxStatus() byte
		IsClosed() bool
	})
	if !single || connection.IsClosed() {
		return unknown
	}
	return connection.TxStatus()
}

// alreadyEnded reports whether a call failed because Commit or Rollback had been called before.
func alreadyEnded(err error) bool {
	// Only an import of pgx could name its ErrTxClosed.
	return errors.Is(err, sql.ErrTxDone) || err != nil && strings.HasSuffix(err.Error(), "tx is closed")
}

// endsOf returns the two ways to end a transaction, or nil for an unknown type.
func endsOf[Tx any](ctx context.Context, given Tx) (commit, rollback func() error) {
	switch tx := any(given).(type) {
	case driver.Tx:
		return tx.Commit, tx.Rollback
	case interface {
		pgxCommitter
		Rollback(context.Context) error
	}:
		return func() error { return tx.Commit(ctx) }, func() error { return tx.Rollback(ctx) }
	case gormDB[Tx]:
		return func() error { return gormError(tx.Commit()) }, func() error { return gormError(tx.Rollback()) }
	}
	return nil, nil
}

// withContext gives a GORM transaction the context of its statements. The other drivers take it as an argument.
func withContext[Tx any](ctx context.Context, tx Tx) Tx {
	if db, ok := any(tx).(gormDB[Tx]); ok {
		return db.WithContext(ctx)
	}
	return tx
}

// gormPool returns the pool, connection or transaction behind a *gorm.DB, and nil for another type.
func gormPool(db any) any {
	if pool := field(field(reflect.ValueOf(db), "Statement"), "ConnPool"); pool.IsValid() {
		return pool.Interface()
	}
	return nil
}

func gormError(db any) (err error) {
	if failure := field(reflect.ValueOf(db), "Error"); failure.IsValid() {
		err, _ = failure.Interface().(error)
	}
	return err
}

func isNil(v any) bool {
	value := reflect.ValueOf(v)
	return v == nil || value.Kind() == reflect.Pointer && value.IsNil()
}
