package fencing

import (
	"context"
	"database/sql"
	"database/sql/driver"
	"fmt"
	"reflect"
	"time"
)

// This file prepares a MySQL connection for one block. The server has no settings that end with a transaction.
//
// Invariant: the connection leaves the block with its own settings and without a transaction, or it is closed.

// cleanupContext outlasts the caller's context. If it ends too, the driver closes the connection.
func cleanupContext(ctx context.Context) (context.Context, context.CancelFunc) {
	return context.WithTimeout(context.WithoutCancel(ctx), 5*time.Second)
}

// A reserver keeps one connection out of its pool while use runs. The handle begins transactions on that connection.
type reserver func(ctx context.Context, use func(conn *sql.Conn, handle any) error) error

// reserverFor returns nil unless db can reserve a connection. A transaction alone cannot, because work may end it.
func reserverFor[Tx any](db any) reserver {
	for _, candidate := range []any{db, gormPool(db)} {
		if conn, single := candidate.(*sql.Conn); single {
			return func(_ context.Context, use func(*sql.Conn, any) error) error { return use(conn, db) }
		}
	}
	type gormReserver interface {
		gormDB[Tx]
		Connection(func(Tx) error) error
	}
	switch db := db.(type) {
	case gormReserver:
		return func(ctx context.Context, use func(*sql.Conn, any) error) error {
			return any(db.WithContext(ctx)).(gormReserver).Connection(func(handle Tx) error {
				return use(gormPool(handle).(*sql.Conn), handle)
			})
		}
	case interface {
		Conn(context.Context) (*sql.Conn, error)
	}:
		if reflect.TypeFor[Tx]() != reflect.TypeFor[*sql.Tx]() {
			return nil
		}
		return func(ctx context.Context, use func(*sql.Conn, any) error) error {
			conn, err := db.Conn(ctx)
			if err != nil {
				return err
			}
			defer conn.Close()
			return use(conn, conn)
		}
	}
	return nil
}

// inMySQLSession calls block with a connection on which nothing commits by itself. After a deadlock the server rolls
// back, and would otherwise commit each later statement without the marks.
func inMySQLSession(ctx context.Context, reserve reserver, change, restore string, block func(handle any) error) error {
	var result error
	err := reserve(ctx, func(conn *sql.Conn, handle any) error {
		if _, err := conn.ExecContext(ctx, change); err != nil {
			if err != ctx.Err() { // Otherwise nothing was sent, or the driver has closed the connection.
				discard(conn)
			}
			return err
		}
		cleanup := []string{"ROLLBACK", restore} // Turning autocommit on would commit what a failure has left open.
		defer func() {
			lasting, cancel := cleanupContext(ctx)
			defer cancel()
			for _, statement := range cleanup {
				if _, err := conn.ExecContext(lasting, statement); err != nil {
					discard(conn)
					return
				}
			}
		}()
		if result = block(handle); result == nil {
			cleanup = cleanup[1:]
		}
		return nil
	})
	if err != nil {
		return cannotBegin(ctx, err)
	}
	return result
}

func discard(conn *sql.Conn) { _ = conn.Raw(func(any) error { return driver.ErrBadConn }) }

func mysqlSettings(idle time.Duration, chosen bool) (change, restore string) {
	set := func(format, name string, value time.Duration, exact bool) {
		limit := fmt.Sprint(int64((value + time.Second - 1) / time.Second))
		if !exact {
			limit = fmt.Sprintf("CAST(LEAST(@@%s, %s) AS UNSIGNED)", name, limit)
		}
		change += fmt.Sprintf(format, fmt.Sprintf("@ticketing_%[1]s = @@%[1]s, @@%[1]s = %[2]s", name, limit))
		restore += fmt.Sprintf(format, fmt.Sprintf("@@%[1]s = @ticketing_%[1]s", name))
	}
	if set("SET %s", "autocommit", 0, true); idle > 0 {
		set(", %s", "wait_timeout", idle, chosen)
		// Only MariaDB runs this kind of comment. Its own limits replace wait_timeout, unless they are 0.
		for _, kind := range []string{"", "write_", "readonly_"} {
			set(" /*M! , %s */", "idle_"+kind+"transaction_timeout", idle, chosen)
		}
	}
	return change, restore
}

// askMySQL reports whether a connection is in a transaction, which a second BEGIN would commit.
func askMySQL(ctx context.Context, conn *sql.Conn) (bool, error) {
	var open sql.NullBool
	err := conn.QueryRowContext(ctx, "SELECT COALESCE(/*M! @@in_transaction, */ NULL)").Scan(&open)
	if err != nil || open.Valid {
		return open.Bool, err
	}
	// MySQL lacks that variable. But inside a transaction, it refuses to set the next one's mode, even to the usual one.
	_, err = conn.ExecContext(ctx, "SET @@transaction_read_only = @@SESSION.transaction_read_only")
	if mysqlCode(err) == codeInTransaction {
		return true, nil
	}
	return false, err
}
