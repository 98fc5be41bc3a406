// Serializes scalars. A value that does not fit is refused, and errors never quote it.

package trefoil

import (
	"cmp"
	"errors"
	"math"
	"math/big"
	"net"
	"net/netip"
	"reflect"
	"slices"
	"time"
	"unicode/utf8"

	"google.golang.org/protobuf/encoding/protowire"
)

var (
	errRange   = errors.New("it is out of range")
	errRounded = errors.New("the integer would be rounded; convert it to float64 to accept that")
)

// as converts a value whose type is T or is based on it.
func as[T any](v reflect.Value) (value T, ok bool) {
	wanted := reflect.TypeFor[T]()
	if v.Kind() != wanted.Kind() || !v.CanConvert(wanted) {
		return value, false
	}
	return reflect.TypeAssert[T](v.Convert(wanted))
}

func isBytes(v reflect.Value) bool {
	return (v.Kind() == reflect.Slice || v.Kind() == reflect.Array) && v.Type().Elem() == reflect.TypeFor[byte]()
}

// holdsBytesOf reports whether a value can stand for the bytes of a kind. An address or an array, such as a UUID, is
// not the text that it prints as.
func holdsBytesOf(k kind, v reflect.Value) bool {
	isBinary := v.Kind() == reflect.Array || v.Type() == reflect.TypeFor[net.IP]()
	return isBytes(v) && !(k.isText() && isBinary)
}

// appendBytes appends a string, or a slice or array of bytes.
func appendBytes(out []byte, v reflect.Value) []byte {
	switch v.Kind() {
	case reflect.String:
		return append(out, v.String()...)
	case reflect.Slice:
		return append(out, v.Bytes()...)
	}

	for index := range v.Len() {
		out = append(out, byte(v.Index(index).Uint()))
	}
	return out
}

func bigOf(v reflect.Value) *big.Int {
	switch n, isBig := as[big.Int](v); {
	case isBig:
		return &n
	case v.CanInt():
		return big.NewInt(v.Int())
	case v.CanUint():
		return new(big.Int).SetUint64(v.Uint())
	}
	return nil
}

func appendScalar(out []byte, t *cqlType, v reflect.Value) ([]byte, error) {
	if v.Kind() == reflect.String && hasTextForm(t.kind) {
		parsed, err := parseText(t.kind, v.String())
		if err != nil {
			return nil, err
		}
		v = reflect.ValueOf(parsed)
	}

	switch t.kind {
	case kindASCII, kindText, kindBlob, kindUUID, kindTimeUUID:
		if holdsBytesOf(t.kind, v) || t.kind.isText() && v.Kind() == reflect.String {
			extended := appendBytes(out, v)
			return extended, checkBytes(t.kind, extended[len(out):])
		}
	case kindBoolean:
		if v.Kind() == reflect.Bool && v.Bool() {
			return append(out, 1), nil
		} else if v.Kind() == reflect.Bool {
			return append(out, 0), nil
		}
	case kindTinyint, kindSmallint, kindInt, kindBigint, kindCounter:
		return appendInteger(out, t, v)
	case kindVarint:
		if n := bigOf(v); n != nil {
			return appendVarint(out, n), nil
		}
	case kindDecimal:
		d, isDecimal := as[Decimal](v)
		if n := bigOf(v); isDecimal || n != nil {
			return appendVarint(appendFixed(out, int64(d.Scale), 4), cmp.Or(d.Unscaled, n, new(big.Int))), nil
		}
	case kindFloat, kindDouble:
		return appendFloat(out, t, v)
	case kindDate:
		return appendDate(out, t, v)
	case kindTime:
		if d, ok := reflect.TypeAssert[time.Duration](v); ok {
			return appendFixed(out, int64(d), 8), unless(0 <= d && d < 24*time.Hour, errRange)
		}
	case kindTimestamp:
		if at, ok := as[time.Time](v); ok {
			fits := time.UnixMilli(at.UnixMilli()).Unix() == at.Unix()
			return appendFixed(out, at.UnixMilli(), 8), unless(fits, errRange)
		}
	case kindDuration:
		d, isDuration := as[Duration](v)
		if native, isNative := reflect.TypeAssert[time.Duration](v); isDuration || isNative {
			return appendDuration(out, int64(d.Months), int64(d.Days), d.Nanoseconds+int64(native))
		}
	case kindInet:
		return appendInet(out, t, v)
	}
	return nil, mismatch(t, v.Type())
}

func unless(holds bool, err error) error {
	if holds {
		return nil
	}
	return err
}

// hasTextForm reports whether a kind is also exchanged as a string, as libraries for database/sql do.
func hasTextForm(k kind) bool {
	return k.isUUID() || k == kindDecimal || k == kindVarint || k == kindInet
}

func parseText(k kind, text string) (any, error) {
	switch k {
	case kindDecimal:
		return ParseDecimal(text)
	case kindVarint:
		if n, ok := new(big.Int).SetString(text, 10); ok {
			return *n, nil
		}
		return nil, errors.New("the text is not an integer")
	case kindInet:
		// appendInet refuses the zero address.
		address, _ := netip.ParseAddr(text)
		return address, nil
	}
	return ParseUUID(text)
}

func checkBytes(k kind, raw []byte) error {
	switch {
	case k == kindText && !utf8.Valid(raw):
		return errors.New("it is not valid UTF-8")
	case k == kindASCII && slices.ContainsFunc(raw, func(b byte) bool { return b >= utf8.RuneSelf }):
		return errors.New("it is not ASCII")
	case k.isUUID() && len(raw) != widths[k]:
		return errors.New("it does not have 16 bytes")
	case k == kindTimeUUID && raw[6]>>4 != 1:
		return errors.New("it is not a UUID of version 1")
	}
	return nil
}

func appendInteger(out []byte, t *cqlType, v reflect.Value) ([]byte, error) {
	var n int64
	if v.CanInt() {
		n = v.Int()
	} else if wide := bigOf(v); wide == nil {
		return nil, mismatch(t, v.Type())
	} else if n = wide.Int64(); !wide.IsInt64() {
		return nil, errRange
	}

	extended := appendFixed(out, n, widths[t.kind])
	return extended, unless(readFixed(extended[len(out):]) == n, errRange)
}

func appendFloat(out []byte, t *cqlType, v reflect.Value) ([]byte, error) {
	var f float64
	accuracy := big.Exact
	if v.CanFloat() {
		f = v.Float()
	} else if n := bigOf(v); n != nil {
		f, accuracy = n.Float64()
	} else {
		return nil, mismatch(t, v.Type())
	}

	switch {
	case accuracy != big.Exact, t.kind == kindFloat && !v.CanFloat() && !fitsFloat32(f):
		return nil, errRounded
	case t.kind == kindFloat:
		rounded := float32(f)
		fits := float64(rounded) == f || rounded != 0 && !math.IsInf(float64(rounded), 0)
		return appendFixed(out, int64(math.Float32bits(rounded)), 4), unless(fits, errRange)
	}
	return appendFixed(out, int64(math.Float64bits(f)), 8), nil
}

func fitsFloat32(f float64) bool { return float64(float32(f)) == f || math.IsNaN(f) }

func appendDate(out []byte, t *cqlType, v reflect.Value) ([]byte, error) {
	date, isDate := as[Date](v)
	if at, isTime := as[time.Time](v); isTime {
		if date = DateOf(at); date == DateOf(at.Add(-time.Nanosecond)) {
			return nil, errors.New("it has a time of day; use trefoil.DateOf to drop that")
		}
	} else if !isDate {
		return nil, mismatch(t, v.Type())
	}

	days := date.Time().Unix() / secondsPerDay
	return appendFixed(out, days+1<<31, 4), unless(days == int64(int32(days)) && DateOf(date.Time()) == date, errRange)
}

func appendDuration(out []byte, parts ...int64) ([]byte, error) {
	if slices.Min(parts) < 0 && slices.Max(parts) > 0 {
		return nil, errors.New("its parts differ in sign")
	}
	for _, part := range parts {
		out = appendVint(out, protowire.EncodeZigZag(part))
	}
	return out, nil
}

func appendInet(out []byte, t *cqlType, v reflect.Value) ([]byte, error) {
	address, isAddress := as[netip.Addr](v)
	if ip, isIP := reflect.TypeAssert[net.IP](v); isIP {
		address, _ = netip.AddrFromSlice(ip)
		address = address.Unmap()
	} else if !isAddress {
		return nil, mismatch(t, v.Type())
	}

	if !address.IsValid() || address.Zone() != "" {
		return nil, errors.New("it is not an IP address without a zone")
	}
	return append(out, address.AsSlice()...), nil
}
