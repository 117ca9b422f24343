package main

import (
	"context"
	"database/sql"
	sqldriver "database/sql/driver"
	neturl "net/url"
	"strings"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
	_ "github.com/jackc/pgx/v5/stdlib"
	"github.com/lib/pq"
	"gorm.io/driver/mysql"
	"gorm.io/driver/postgres"
	"gorm.io/gorm"
	"gorm.io/gorm/logger"
)

// A database hides the differences between drivers. Its handle is what a program passes to the fencing package.
type database struct {
	handle any
	block  block
	query  query
	begin  func() (*transaction, error)
	// write runs a statement outside any transaction.
	write func(string) error
	close func()
}

type transaction struct {
	tx any
	// handle is what a program would mistakenly pass as its database while the transaction is open.
	handle           any
	exec             func(context.Context, string) error
	scan             func(string, any) error
	commit, rollback func() error
}

// fromPq reports whether lib/pq may have returned err in place of a context's error.
func fromPq(err error) bool {
	_, server := err.(*pq.Error)
	return server || err == sqldriver.ErrBadConn
}

func ofSQL(tx *sql.Tx) *transaction {
	return &transaction{
		tx: tx, handle: tx, commit: tx.Commit, rollback: tx.Rollback,
		exec: func(ctx context.Context, text string) error { _, err := tx.ExecContext(ctx, text); return err },
		scan: func(text string, value any) error { return tx.QueryRow(text).Scan(value) },
	}
}

func ofPgx(tx pgx.Tx) *transaction {
	return &transaction{
		tx: tx, handle: tx,
		exec:     func(ctx context.Context, text string) error { _, err := tx.Exec(ctx, text); return err },
		scan:     func(text string, value any) error { return tx.QueryRow(ctx, text).Scan(value) },
		commit:   func() error { return tx.Commit(ctx) },
		rollback: func() error { return tx.Rollback(ctx) },
	}
}

func ofGORM(tx *gorm.DB) *transaction {
	return &transaction{
		tx: tx, handle: tx,
		exec:     func(_ context.Context, text string) error { return tx.Exec(text).Error },
		scan:     func(text string, value any) error { return tx.Raw(text).Scan(value).Error },
		commit:   func() error { return tx.Commit().Error },
		rollback: func() error { return tx.Rollback().Error },
	}
}

func writeWith[Result any](exec func(context.Context, string, ...any) (Result, error)) func(string) error {
	return func(text string) error { _, err := exec(ctx, text); return err }
}

func newDatabase[Tx any](
	handle any, wrap func(Tx) *transaction, begin func(context.Context) (Tx, error),
	write func(string) error, close func(),
) *database {
	return &database{handle, blockOf(wrap), queryOf(wrap), func() (*transaction, error) {
		tx, err := begin(ctx)
		if err != nil {
			return nil, err
		}
		wrapped := wrap(tx)
		switch handle.(type) {
		case *sql.Conn, *pgx.Conn, *pgxpool.Conn:
			wrapped.handle = handle
		}
		return wrapped, nil
	}, write, close}
}

func open(c command) *database {
	driver, url := "pgx", c.URL
	if strings.HasPrefix(url, "mysql:") {
		parts := must(neturl.Parse(url))
		driver, url = "mysql", "root@tcp("+parts.Host+")"+parts.RequestURI()
	} else if strings.HasPrefix(c.Driver, "pq") {
		driver = "postgres"
	} else if c.PgBouncer {
		url += "?default_query_exec_mode=exec"
	}
	if c.Driver == "pq-conn" {
		url += "?binary_parameters=yes"
	}
	switch c.Driver {
	case "pgx":
		conn := must(pgx.Connect(ctx, url))
		return newDatabase(conn, ofPgx, conn.Begin, writeWith(conn.Exec), func() { conn.Close(ctx) })
	case "pgxpool", "pgxpool-conn":
		config := must(pgxpool.ParseConfig(url))
		config.MaxConns = 1
		pool := must(pgxpool.NewWithConfig(ctx, config))
		if c.Driver == "pgxpool" {
			return newDatabase(pool, ofPgx, pool.Begin, writeWith(pool.Exec), pool.Close)
		}
		conn := must(pool.Acquire(ctx))
		return newDatabase(conn, ofPgx, conn.Begin, writeWith(conn.Exec), func() { conn.Release(); pool.Close() })
	}
	pool := must(sql.Open(driver, url))
	pool.SetMaxOpenConns(1)
	closePool := func() { pool.Close() }
	begin := func(ctx context.Context) (*sql.Tx, error) { return pool.BeginTx(ctx, nil) }
	switch c.Driver {
	case "sql-func":
		return newDatabase(begin, ofSQL, begin, writeWith(pool.ExecContext), closePool)
	case "sql-conn", "pq-conn":
		conn := must(pool.Conn(ctx))
		begin = func(ctx context.Context) (*sql.Tx, error) { return conn.BeginTx(ctx, nil) }
		return newDatabase(conn, ofSQL, begin, writeWith(conn.ExecContext), func() { conn.Close(); pool.Close() })
	case "gorm", "gorm-prepared":
		// With PrepareStmt, GORM has a transaction type of its own.
		config := &gorm.Config{Logger: logger.Discard, PrepareStmt: c.Driver == "gorm-prepared"}
		dialect := postgres.New(postgres.Config{Conn: pool})
		if driver == "mysql" {
			dialect = mysql.New(mysql.Config{Conn: pool})
		}
		db := must(gorm.Open(dialect, config))
		begin := func(context.Context) (*gorm.DB, error) { tx := db.Begin(); return tx, tx.Error }
		return newDatabase(db, ofGORM, begin, func(text string) error { return db.Exec(text).Error }, closePool)
	}
	return newDatabase(pool, ofSQL, begin, writeWith(pool.ExecContext), closePool)
}
