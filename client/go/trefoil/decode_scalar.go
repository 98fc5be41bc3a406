// Reads scalars, and converts them to the destination's type if that loses nothing.

package trefoil

import (
	"bytes"
	"fmt"
	"math"
	"math/big"
	"net"
	"net/netip"
	"reflect"
	"time"

	"google.golang.org/protobuf/encoding/protowire"
)

// readScalar returns the dynamic form of a value that is neither null nor Empty.
func readScalar(t *cqlType, raw []byte) (any, error) {
	if width := widths[t.kind]; width != 0 && len(raw) != width || t.kind == kindDecimal && len(raw) <= 4 {
		return nil, errMalformed
	}

	switch t.kind {
	case kindASCII, kindText:
		return string(raw), nil
	case kindBoolean:
		return raw[0] != 0, nil
	case kindTinyint:
		return int8(raw[0]), nil
	case kindSmallint:
		return int16(readFixed(raw)), nil
	case kindInt:
		return int32(readFixed(raw)), nil
	case kindBigint, kindCounter:
		return readFixed(raw), nil
	case kindVarint:
		return readVarint(raw), nil
	case kindDecimal:
		return Decimal{Unscaled: readVarint(raw[4:]), Scale: int32(readFixed(raw[:4]))}, nil
	case kindFloat:
		return math.Float32frombits(uint32(readFixed(raw))), nil
	case kindDouble:
		return math.Float64frombits(uint64(readFixed(raw))), nil
	case kindDate:
		days := int64(uint32(readFixed(raw))) - 1<<31
		return DateOf(time.Unix(days*secondsPerDay, 0).UTC()), nil
	case kindTime:
		return time.Duration(readFixed(raw)), nil
	case kindTimestamp:
		return time.UnixMilli(readFixed(raw)).UTC(), nil
	case kindDuration:
		return readDuration(raw)
	case kindUUID, kindTimeUUID:
		return UUID(raw), nil
	case kindInet:
		address, ok := netip.AddrFromSlice(raw)
		return address, unless(ok, errMalformed)
	}
	return bytes.Clone(raw), nil
}

func readDuration(raw []byte) (Duration, error) {
	months, raw, _ := readVint(raw)
	days, raw, _ := readVint(raw)
	nanoseconds, raw, ok := readVint(raw)

	signed := protowire.DecodeZigZag
	d := Duration{Months: int32(signed(months)), Days: int32(signed(days)), Nanoseconds: signed(nanoseconds)}
	return d, unless(ok && len(raw) == 0 && max(months, days) <= math.MaxUint32, errMalformed)
}

func decodeScalar(t *cqlType, raw []byte, target reflect.Value) error {
	value, err := readScalar(t, raw)
	if err != nil {
		return err
	}
	v := reflect.Indirect(reflect.ValueOf(value))
	wanted := target.Type()
	isInteger := t.kind.isInteger() || t.kind == kindVarint

	fits := true
	switch {
	case v.Type() == wanted:
		target.Set(v)
	case t.kind.isInteger() && target.CanInt():
		fits = !target.OverflowInt(v.Int())
		target.SetInt(v.Int())
	case isInteger && target.CanInt():
		n := bigOf(v)
		fits = n.IsInt64() && !target.OverflowInt(n.Int64())
		target.SetInt(n.Int64())
	case isInteger && target.CanUint():
		n := bigOf(v)
		fits = n.IsUint64() && !target.OverflowUint(n.Uint64())
		target.SetUint(n.Uint64())
	case isInteger && wanted == reflect.TypeFor[big.Int]():
		target.Set(reflect.ValueOf(bigOf(v)).Elem())
	case v.CanFloat() && target.CanFloat():
		fits = target.Kind() == reflect.Float64 || fitsFloat32(v.Float())
		target.SetFloat(v.Float())
	case v.Kind() == target.Kind() && v.CanConvert(wanted):
		target.Set(v.Convert(wanted))
	case hasTextForm(t.kind) && target.Kind() == reflect.String:
		target.SetString(fmt.Sprint(value))
	case (t.kind <= kindBlob || t.kind.isUUID()) && holdsBytesOf(t.kind, target),
		t.kind == kindInet && wanted == reflect.TypeFor[net.IP]():
		if target.Kind() == reflect.Slice {
			target.SetBytes(make([]byte, len(raw)))
		}
		// A net.IP cannot tell an IPv4-mapped address from an IPv4 address, as which it would be written back.
		address, _ := value.(netip.Addr)
		fits = target.Len() == len(raw) && !address.Is4In6()
		copy(target.Bytes(), raw)
	case t.kind == kindDate && target.Kind() == reflect.Struct && wanted.ConvertibleTo(reflect.TypeFor[time.Time]()):
		target.Set(reflect.ValueOf(value.(Date).Time()).Convert(wanted))
	case t.kind == kindDuration && wanted == reflect.TypeFor[time.Duration]():
		d := value.(Duration)
		fits = d.Months == 0 && d.Days == 0
		target.SetInt(d.Nanoseconds)
	default:
		return mismatch(t, wanted)
	}

	if !fits {
		target.SetZero()
		return fmt.Errorf("the value does not fit %v; use %T", wanted, value)
	}
	return nil
}
