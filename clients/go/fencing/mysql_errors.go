package fencing

import (
	"errors"
	"fmt"
	"reflect"
)

// StaleSnapshotError means that a MySQL transaction began reading before an earlier holder committed. Roll it back.
// The same ticket can repeat the transaction.
type StaleSnapshotError struct{ Key string }

func (e *StaleSnapshotError) Error() string {
	return fmt.Sprintf("fencing: cannot fence %q: this transaction began reading before an earlier holder committed, so "+
		"it would read outdated rows; roll back, and call Advance first in a new transaction", e.Key)
}

// HTTPStatus returns 503, because a repeat can succeed. ticketing.HTTPStatus calls it.
func (e *StaleSnapshotError) HTTPStatus() int { return 503 }

const (
	codeRecordChanged = 1020
	codeUnknownError  = 1105
	codeDeadlock      = 1213
	codeNotSupported  = 1235
	codeNoSavepoint   = 1305
	codeInTransaction = 1568
	codeIdleTimeout   = 4031
)

// mysqlCode returns the number of a server's error from go-sql-driver/mysql, or 0.
func mysqlCode(err error) uint64 {
	for ; err != nil; err = errors.Unwrap(err) {
		if number := field(reflect.ValueOf(err), "Number"); number.CanUint() {
			return number.Uint()
		}
	}
	return 0
}
