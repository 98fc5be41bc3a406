// Rows as values of the application's types.

package trefoil

import (
	"cmp"
	"context"
	"fmt"
	"iter"
	"reflect"
)

// Get returns the first row of a query, or [ErrNoRows]. See [ScanRow] for T.
func Get[T any](ctx context.Context, client *Client, cql string, args ...any) (row T, err error) {
	for row, err := range Iter[T](ctx, client, cql, args...) {
		return row, err
	}
	return row, ErrNoRows
}

// Select returns all rows of a query. See [ScanRow] for T.
func Select[T any](ctx context.Context, client *Client, cql string, args ...any) (rows []T, err error) {
	for row, err := range Iter[T](ctx, client, cql, args...) {
		if err != nil {
			return nil, err
		}
		rows = append(rows, row)
	}
	return rows, nil
}

// Iter runs a query when it is ranged over, and holds one page at a time. An error is its last element. See [ScanRow]
// for T.
func Iter[T any](ctx context.Context, client *Client, cql string, args ...any) iter.Seq2[T, error] {
	return func(yield func(T, error) bool) {
		rows := client.newRequest(ctx, cql, args).start()
		for rows.Next() {
			if row, err := ScanRow[T](rows); !yield(row, err) || err != nil {
				return
			}
		}

		if rows.err != nil {
			var zero T
			yield(zero, rows.err)
		}
	}
}

// ScanRow returns the current row as a struct, a pointer to one, a map[string]any, or the value of its only column.
//
// Every column needs an exported field of the struct or of an embedded one; with [SkipUnknownColumns], at least one
// column does. A field matches by its tag, `cql:"name"`, or else by its name, ignoring case and underscores. The tag
// `cql:"-"` excludes a field.
func ScanRow[T any](rows *Rows) (row T, err error) {
	if !rows.hasRow {
		return row, cmp.Or(rows.err, errNoCurrentRow)
	}
	err = rows.scanRow(&row)
	return row, err
}

func (r *Rows) scanRow(pointer any) error {
	if byName, ok := pointer.(*map[string]any); ok {
		values, err := r.Values()
		*byName = make(map[string]any, len(values))
		for index, name := range r.columns.names {
			(*byName)[name] = values[index]
		}
		return err
	}

	target := reflect.ValueOf(pointer).Elem()
	structType := target.Type()
	if structType.Kind() == reflect.Pointer {
		structType = structType.Elem()
	}
	if structType.Kind() != reflect.Struct {
		return r.Scan(pointer)
	}

	mapping := r.columns.mapTo(structType)
	if mapping.isValue {
		return r.Scan(pointer)
	}
	if err := r.checkMapping(mapping); err != nil {
		return fmt.Errorf("trefoil: %w", err)
	}

	for index, path := range mapping.paths {
		if path == nil {
			continue
		}
		if err := decodeField(r.columns.types[index], r.values[index], target, path); err != nil {
			return r.columnError(index, err)
		}
	}
	return nil
}

// checkMapping returns why a struct cannot hold these rows, or nil.
func (r *Rows) checkMapping(mapping *structMapping) error {
	switch {
	case mapping.conflict != nil:
		return mapping.conflict
	case mapping.missingField == nil:
		return nil
	case r.isChange:
		return unless(!r.hasAllColumns, mapping.spareField)
	case !mapping.hasMatch:
		return mapping.missingField
	case r.request.options.skipUnknown:
		return nil
	}
	return fmt.Errorf("%w, or pass SkipUnknownColumns(true)", mapping.missingField)
}
