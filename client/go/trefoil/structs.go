// Matches the fields of a struct with the columns of a row or the fields of a user-defined type.

package trefoil

import (
	"cmp"
	"database/sql"
	"fmt"
	"reflect"
	"slices"
	"strings"
)

type structMapping struct {
	// paths has the index path of the struct's field for each name, or nil.
	paths [][]int
	// isValue is set if the struct stands for the only column of a row, and not for the row.
	isValue bool
	// hasMatch is set if any name has a field.
	hasMatch bool

	conflict     error
	missingField error
	spareField   error
}

func (h *heading) mapTo(structType reflect.Type) *structMapping {
	if known, ok := h.mappings.Load(structType); ok {
		return known.(*structMapping)
	}

	m := &structMapping{paths: make([][]int, len(h.names))}
	for _, field := range fieldsOf(structType) {
		matches := 0
		for index, name := range h.names {
			if !fieldMatches(field, name) {
				continue
			}
			if matches++; matches > 1 || m.paths[index] != nil {
				m.conflict = fmt.Errorf("%s does not match exactly one field of %v; add `cql` tags", name, structType)
			}
			m.paths[index] = field.Index
			m.hasMatch = true
		}
		if matches == 0 {
			m.spareField = fmt.Errorf("%v.%s matches none of %v; give it a `cql` tag", structType, field.Name, h.names)
		}
	}

	for index, name := range h.names {
		if m.paths[index] == nil {
			m.missingField = fmt.Errorf("%v has no exported field for the column %s; add or tag one", structType, name)
		}
	}
	if len(h.types) == 1 {
		hasFields := h.types[0].kind == kindUser || h.types[0].kind == kindTuple
		m.isValue = isScalarStruct(structType) || hasFields && m.missingField != nil
	}

	h.mappings.Store(structType, m)
	return m
}

// fieldsOf returns the exported fields, with those of untagged embedded structs in their place.
func fieldsOf(structType reflect.Type) (fields []reflect.StructField) {
	var previous []int
	for _, field := range reflect.VisibleFields(structType) {
		if previous != nil && len(field.Index) > len(previous) && slices.Equal(field.Index[:len(previous)], previous) {
			continue
		}

		inner := field.Type
		if inner.Kind() == reflect.Pointer {
			inner = inner.Elem()
		}
		tag := field.Tag.Get("cql")
		if field.Anonymous && tag == "" && inner.Kind() == reflect.Struct && !isScalarStruct(inner) {
			continue
		}

		previous = field.Index
		if field.IsExported() && tag != "-" {
			fields = append(fields, field)
		}
	}
	return fields
}

func fieldMatches(field reflect.StructField, name string) bool {
	if tag := field.Tag.Get("cql"); tag != "" {
		return tag == name
	}
	return strings.EqualFold(strings.ReplaceAll(field.Name, "_", ""), strings.ReplaceAll(name, "_", ""))
}

func isScalarStruct(t reflect.Type) bool {
	isScanner := reflect.PointerTo(t).Implements(reflect.TypeFor[sql.Scanner]())
	return isScanner || slices.ContainsFunc(scalarStructs, t.ConvertibleTo)
}

// isSQLNull recognizes sql.Null and its older forms, whose own methods support only the types of SQL.
func isSQLNull(t reflect.Type) bool {
	return t.Kind() == reflect.Struct && t.PkgPath() == "database/sql" && strings.HasPrefix(t.Name(), "Null")
}

// decodeField decodes into the field at a path, and allocates the structs that lead to it.
func decodeField(t *cqlType, raw []byte, target reflect.Value, path []int) error {
	for _, index := range path {
		if target.Kind() == reflect.Pointer && target.IsNil() {
			if !target.CanSet() {
				return fmt.Errorf("the embedded %v is not exported; embed it by value", target.Type())
			}
			target.Set(reflect.New(target.Type().Elem()))
		}
		target = reflect.Indirect(target).Field(index)
	}
	return scan(t, raw, target.Addr().Interface())
}

// fieldPaths matches a struct with a tuple by position, or with a user-defined type by name. The struct may lack fields
// of the latter, so that ALTER TYPE does not break running programs.
func (t *cqlType) fieldPaths(structType reflect.Type) (paths [][]int, err error) {
	if t.kind == kindUser {
		mapping := t.mapTo(structType)
		err = cmp.Or(mapping.conflict, mapping.spareField)
		if err == nil && !mapping.hasMatch {
			err = fmt.Errorf("%v has no exported fields", structType)
		}
		return mapping.paths, err
	}

	for _, field := range fieldsOf(structType) {
		paths = append(paths, field.Index)
	}
	if len(paths) != len(t.types) {
		return nil, fmt.Errorf("%v has %d exported fields instead of %d", structType, len(paths), len(t.types))
	}
	return paths, nil
}
