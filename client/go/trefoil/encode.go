// Serializes Go values: nulls, wrappers, and the types that have parts.

package trefoil

import (
	"cmp"
	"database/sql/driver"
	"encoding/binary"
	"errors"
	"fmt"
	"reflect"
	"slices"
)

// The most pointers and wrappers around one value. It ends cycles.
const indirectionsMax = 32

var errIndirections = fmt.Errorf("it is behind more than %d pointers or wrappers", indirectionsMax)

// unwrap removes pointers, interfaces, sql.Null and driver.Valuer. It returns the zero Value for null.
func unwrap(t *cqlType, v reflect.Value) (reflect.Value, error) {
	for range indirectionsMax {
		switch {
		case !v.IsValid():
			return v, nil
		case v.Kind() == reflect.Pointer || v.Kind() == reflect.Interface:
			v = v.Elem()
		case isSQLNull(v.Type()):
			if !v.Field(1).Bool() {
				return reflect.Value{}, nil
			}
			v = v.Field(0)
		default:
			valuer := valuerOf(v)
			if valuer == nil || t.kind.isUUID() && v.Kind() == reflect.Array {
				return v, nil
			}
			value, err := valuer.Value()
			if err != nil {
				return v, err
			}
			v = reflect.ValueOf(value)
		}
	}
	return v, errIndirections
}

func valuerOf(v reflect.Value) driver.Valuer {
	if v.CanAddr() {
		v = v.Addr()
	}
	valuer, _ := v.Interface().(driver.Valuer)
	return valuer
}

// appendNullable appends the value of a marker or a field, where a nil slice or map is null.
func appendNullable(out []byte, t *cqlType, v reflect.Value) (_ []byte, isNull bool, err error) {
	v, err = unwrap(t, v)
	if err != nil || !v.IsValid() || (v.Kind() == reflect.Slice || v.Kind() == reflect.Map) && v.IsNil() {
		return out, true, err
	}
	out, err = appendValue(out, t, v)
	return out, false, err
}

// appendElement appends an element of a collection or a vector, where a nil slice or map is empty.
func appendElement(out []byte, t *cqlType, v reflect.Value) ([]byte, error) {
	v, err := unwrap(t, v)
	if err != nil || !v.IsValid() {
		return nil, cmp.Or(err, errors.New("it must not be null"))
	}
	return appendValue(out, t, v)
}

func appendValue(out []byte, t *cqlType, v reflect.Value) ([]byte, error) {
	if v.Type() == reflect.TypeFor[Special]() {
		if Special(v.String()) != Empty {
			return nil, errors.New("only a whole marker can be unset")
		}
		return out, nil
	}
	if t.kind < kindList {
		return appendScalar(out, t, v)
	}

	parts, err := partsOf(t, v)
	switch {
	case err != nil:
		return nil, err
	case t.kind == kindVector:
		return appendVector(out, t, parts)
	case t.kind == kindTuple || t.kind == kindUser:
		return appendFields(out, t, parts)
	}

	out = appendFixed(out, int64(len(parts)/len(t.types)), 4)
	keys := map[string]bool{}
	for index, part := range parts {
		start := len(out)
		if out, err = appendElement(appendFixed(out, 0, 4), t.part(index), part); err != nil {
			return nil, t.partError(index, err)
		}
		binary.BigEndian.PutUint32(out[start:], uint32(len(out)-start-4))

		if t.kind == kindMap && index%2 == 0 {
			if keys[string(out[start:])] {
				return nil, errors.New("two keys are equal at the precision of their type")
			}
			keys[string(out[start:])] = true
		}
	}
	return out, nil
}

func appendVector(out []byte, t *cqlType, parts []reflect.Value) (_ []byte, err error) {
	if len(parts) != t.dimension {
		return nil, fmt.Errorf("it has %d elements instead of %d", len(parts), t.dimension)
	}

	var element []byte
	for index, part := range parts {
		if element, err = appendElement(element[:0], t.types[0], part); err != nil {
			return nil, t.partError(index, err)
		}
		if t.types[0].packedWidth == 0 {
			out = appendVint(out, uint64(len(element)))
		} else if len(element) == 0 {
			return nil, t.partError(index, errors.New("it must not be empty"))
		}
		out = append(out, element...)
	}
	return out, nil
}

// appendFields omits the trailing nulls of a user-defined value, as the server does before it computes a token.
func appendFields(out []byte, t *cqlType, parts []reflect.Value) (_ []byte, err error) {
	if len(parts) != len(t.types) {
		return nil, fmt.Errorf("it has %d elements instead of %d", len(parts), len(t.types))
	}

	end := len(out)
	for index, part := range parts {
		start := len(out)
		var isNull bool
		if out, isNull, err = appendNullable(appendFixed(out, -1, 4), t.types[index], part); err != nil {
			return nil, t.partError(index, err)
		}

		if !isNull {
			binary.BigEndian.PutUint32(out[start:], uint32(len(out)-start-4))
		}
		if !isNull || t.kind == kindTuple {
			end = len(out)
		}
	}
	return out[:end], nil
}

// partsOf lists the elements or fields of a value in their serialized order.
func partsOf(t *cqlType, v reflect.Value) (parts []reflect.Value, err error) {
	switch {
	case t.kind == kindMap && v.Type() == reflect.TypeFor[Map]():
		for _, entry := range v.Interface().(Map) {
			parts = append(parts, reflect.ValueOf(entry.Key), reflect.ValueOf(entry.Value))
		}
	case t.kind == kindMap && v.Kind() == reflect.Map:
		for key, value := range v.Seq2() {
			parts = append(parts, key, value)
		}
	case t.kind == kindSet && isSetMap(v.Type()):
		parts = v.MapKeys()
	case t.kind == kindUser && isStringMap(v.Type()):
		parts = make([]reflect.Value, len(t.names))
		for name, value := range v.Seq2() {
			index := slices.Index(t.names, name.String())
			if index < 0 {
				return nil, fmt.Errorf("%v has no field %s; it has %v", t, name, t.names)
			}
			parts[index] = value
		}
	case (t.kind == kindUser || t.kind == kindTuple) && v.Kind() == reflect.Struct:
		paths, err := t.fieldPaths(v.Type())
		parts = make([]reflect.Value, len(paths))
		for index, path := range paths {
			if path != nil {
				// The fields behind a nil embedded pointer are null.
				parts[index], _ = v.FieldByIndexErr(path)
			}
		}
		return parts, err
	case t.kind != kindMap && t.kind != kindUser && (v.Kind() == reflect.Slice || v.Kind() == reflect.Array):
		parts = make([]reflect.Value, v.Len())
		for index := range parts {
			parts[index] = v.Index(index)
		}
	default:
		return nil, mismatch(t, v.Type())
	}
	return parts, nil
}

func isSetMap(t reflect.Type) bool {
	return t.Kind() == reflect.Map && t.Elem() == reflect.TypeFor[struct{}]()
}

func isStringMap(t reflect.Type) bool {
	return t.Kind() == reflect.Map && t.Key().Kind() == reflect.String
}
