// The results of statements.

package trefoil

import (
	"cmp"
	"errors"
	"fmt"
	"slices"

	"google.golang.org/grpc/codes"

	"trefoil.example/trefoil.git/client/go/internal/transport"
)

var (
	noColumns       = new(heading)
	errNoCurrentRow = errors.New("trefoil: there is no current row; call Next first, and check its result")
)

// Result describes a statement that has succeeded.
type Result struct {
	// Applied is false if the condition of a conditional write did not hold.
	Applied bool
	// Current then has the values that the server reports for the first row, by column.
	Current map[string]any
	// WriteTime is the timestamp of a write, in microseconds since 1970.
	WriteTime int64
	// Warnings are those of the server.
	Warnings []string
	// TraceID identifies the server's trace, after the option [Trace].
	TraceID string
}

// Rows iterates over a result, and fetches pages as needed. It holds no connection, so it needs no closing. It is not
// safe for concurrent use.
type Rows struct {
	request *request
	page    *transport.Page
	columns *heading
	values  [][]byte
	hasRow  bool
	err     error
	// isChange is set for the row of a change event, which a struct may take only some columns of.
	isChange bool
	// hasAllColumns is set if that row is more than a key.
	hasAllColumns bool
}

// start fetches the first page.
func (r *request) start() *Rows {
	rows := &Rows{request: r, columns: noColumns}
	rows.fetch()
	return rows
}

func (r *Rows) fetch() {
	if r.page, r.err = r.request.fetch(); r.err != nil {
		r.page = new(transport.Page)
		return
	}

	r.request.options.pagingState = r.page.PagingState
	if report := r.request.client.onWarning; report != nil {
		for _, warning := range r.page.Warnings {
			report(r.request.ctx, warning)
		}
	}

	if len(r.page.Columns) > 0 {
		columns, err := newHeading(r.page.Columns)
		r.columns = cmp.Or(columns, noColumns)
		r.checkResponse(err)
	} else if prepared := r.request.statements[0].prepared; prepared != nil {
		r.columns = prepared.columns
	}
	r.values = make([][]byte, len(r.columns.names))
}

// checkResponse records an error in reading a response, which leaves the outcome of a write unknown.
func (r *Rows) checkResponse(err error) {
	if err != nil && r.err == nil {
		failure := transport.Failf(codes.Internal, "%v", err)
		failure.Address = r.request.lastNode
		failure.Unknown = !r.request.policy.readOnly
		r.err = publicError(failure, nil)
	}
}

// Next advances to the next row. It returns false at the end or after an error; check [Rows.Err] then.
func (r *Rows) Next() bool {
	r.hasRow = false
	for r.err == nil {
		var err error
		r.hasRow, err = r.page.NextRow(r.values)
		r.checkResponse(err)

		hasMore := len(r.page.PagingState) > 0 && r.request.policy.readOnly && !r.request.options.singlePage
		if r.hasRow || err != nil || !hasMore {
			break
		}
		r.fetch()
	}
	return r.hasRow
}

// Scan stores the current row, given a pointer for each column. A nil argument skips its column.
func (r *Rows) Scan(destinations ...any) error {
	if !r.hasRow {
		return cmp.Or(r.err, errNoCurrentRow)
	}
	if len(destinations) != len(r.values) {
		return fmt.Errorf("trefoil: Scan got %d destinations for the columns %v", len(destinations), r.columns.names)
	}

	for index, destination := range destinations {
		if err := scan(r.columns.types[index], r.values[index], destination); err != nil {
			return r.columnError(index, err)
		}
	}
	return nil
}

func (r *Rows) columnError(at int, err error) error {
	return fmt.Errorf("trefoil: cannot scan column %s of type %v: %w", r.columns.names[at], r.columns.types[at], err)
}

// Values returns the current row, as if each column were scanned into an any.
func (r *Rows) Values() ([]any, error) {
	values := make([]any, len(r.values))
	pointers := make([]any, len(values))
	for index := range values {
		pointers[index] = &values[index]
	}
	return values, r.Scan(pointers...)
}

// Err returns the error that ended the iteration, if any.
func (r *Rows) Err() error { return r.err }

// Columns returns the names of the columns.
func (r *Rows) Columns() []string { return slices.Clone(r.columns.names) }

// PagingState returns the position after the latest page, for the option [Page]. It is empty after the last page.
func (r *Rows) PagingState() []byte { return slices.Clone(r.request.options.pagingState) }

// Warnings returns the server's warnings about the current page.
func (r *Rows) Warnings() []string { return r.page.Warnings }

// TraceID identifies the server's trace of the current page, after the option [Trace].
func (r *Rows) TraceID() string { return r.page.TraceId }

// finish reduces the first page to a Result.
func (r *Rows) finish() (Result, error) {
	result := Result{Applied: true, WriteTime: r.page.TimestampUs, Warnings: r.Warnings(), TraceID: r.TraceID()}
	if !r.request.policy.readOnly && slices.Index(r.columns.names, "[applied]") == 0 {
		r.Next()
		current, err := ScanRow[map[string]any](r)
		r.checkResponse(err)

		if result.Applied = current["[applied]"] == true; !result.Applied {
			delete(current, "[applied]")
			result.Current = current
		}
	}

	if r.err != nil {
		return Result{}, r.err
	}
	return result, nil
}

// Row is the result of [Client.QueryRow].
type Row struct{ rows *Rows }

// Scan is like [Rows.Scan] for the first row. It returns [ErrNoRows] if there is none.
func (r Row) Scan(destinations ...any) error {
	if !r.rows.hasRow && !r.rows.Next() {
		return cmp.Or(r.rows.err, ErrNoRows)
	}
	return r.rows.Scan(destinations...)
}
