package fencing

import (
	"context"
	"database/sql"
	"database/sql/driver"
	"errors"
	"fmt"
	"reflect"
	"slices"
	"strings"
)

// This file recognises the transactions of pgx and GORM by their shape, so that the module depends on neither.
// tests/libraries/go/test_fencing.py runs it against both.

// A runner runs statements in an open transaction of any driver.
type runner interface {
	queryRow(ctx context.Context, statement string, args ...any) scanner
	// exec returns the number of rows of a script's last statement.
	exec(ctx context.Context, script string) (int64, error)
}

// Commit keeps out pools and bare connections.
type (
	sqlTx interface {
		QueryRowContext(ctx context.Context, query string, args ...any) *sql.Row
		ExecContext(ctx context.Context, query string, args ...any) (sql.Result, error)
		Commit() error
	}
	pgxCommitter interface{ Commit(context.Context) error }
	scanner      interface{ Scan(...any) error }
)

func runnerFor(given any) (runner, error) {
	tx := given
	if pool := gormPool(given); pool != nil {
		if err := gormError(given); err != nil {
			return nil, fmt.Errorf("fencing: the transaction has already failed: %w", err)
		}
		tx = pool
		// With PrepareStmt, GORM would keep every distinct statement, and its Scan would panic if one were invalid.
		if unprepared := field(reflect.ValueOf(pool), "Tx"); unprepared.IsValid() {
			tx = unprepared.Interface()
		}
	}
	if !isNil(tx) {
		switch tx := tx.(type) {
		case sqlTx:
			return sqlRunner{tx}, nil
		case pgxCommitter:
			if r := (pgxRunner{pgxMethodOf(tx, "QueryRow"), pgxMethodOf(tx, "Exec")}); r.callQueryRow != nil && r.callExec != nil {
				return r, nil
			}
		}
	}
	return nil, fmt.Errorf("fencing: this %T is not an open transaction; begin one, and pass its *sql.Tx, "+
		"pgx.Tx or *gorm.DB", given)
}

type sqlRunner struct{ tx sqlTx }

func (r sqlRunner) queryRow(ctx context.Context, statement string, args ...any) scanner {
	return r.tx.QueryRowContext(ctx, statement, args...)
}

func (r sqlRunner) exec(ctx context.Context, script string) (int64, error) {
	result, err := r.tx.ExecContext(ctx, script)
	if err != nil {
		return 0, err
	}
	return result.RowsAffected()
}

// A pgxRunner uses reflection, because the results of pgx have types that only pgx can name.
type pgxRunner struct{ callQueryRow, callExec pgxMethod }

func (r pgxRunner) queryRow(ctx context.Context, statement string, args ...any) scanner {
	return r.callQueryRow(ctx, statement, args...)[0].Interface().(scanner)
}

func (r pgxRunner) exec(ctx context.Context, script string) (int64, error) {
	out := r.callExec(ctx, script)
	err, _ := out[1].Interface().(error)
	return out[0].Interface().(interface{ RowsAffected() int64 }).RowsAffected(), err
}

type pgxMethod func(ctx context.Context, statement string, args ...any) []reflect.Value

// pgxMethodOf returns nil unless tx has such a method with the arguments of a pgxMethod.
func pgxMethodOf(tx any, name string) pgxMethod {
	method, arguments := reflect.ValueOf(tx).MethodByName(name), slices.Collect(reflect.TypeFor[pgxMethod]().Ins())
	if !method.IsValid() || !slices.Equal(slices.Collect(method.Type().Ins()), arguments) {
		return nil
	}
	return func(ctx context.Context, statement string, args ...any) []reflect.Value {
		return method.CallSlice([]reflect.Value{reflect.ValueOf(ctx), reflect.ValueOf(statement), reflect.ValueOf(args)})
	}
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

// field returns an exported field of the struct that v points to, or the zero Value.
func field(v reflect.Value, name string) reflect.Value {
	if v.Kind() != reflect.Pointer || v.Elem().Kind() != reflect.Struct {
		return reflect.Value{}
	}
	return v.Elem().FieldByName(name)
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
