// The values of CQL for which Go's standard library has no type.

package trefoil

import (
	"cmp"
	"encoding/hex"
	"errors"
	"fmt"
	"math"
	"math/big"
	"net/netip"
	"reflect"
	"strconv"
	"strings"
	"time"
)

const (
	secondsPerDay = 24 * 60 * 60
	// A decimal with a larger scale is printed with an exponent.
	plainScaleMax = 100
)

var scalarStructs = []reflect.Type{
	reflect.TypeFor[time.Time](), reflect.TypeFor[big.Int](), reflect.TypeFor[netip.Addr](),
	reflect.TypeFor[Date](), reflect.TypeFor[Decimal](), reflect.TypeFor[Duration](),
}

// Special is the type of [Unset] and [Empty].
type Special string

const (
	// Unset as the value of a marker leaves its column unchanged, whereas nil deletes the cell.
	Unset Special = "unset"
	// Empty is the value of zero bytes that CQL allows even in types such as int. It scans only into an any.
	Empty Special = "empty"
)

// Map holds any CQL map, even one whose keys Go cannot hash. A result is in the order of its keys.
type Map []Entry

// Entry is one entry of a [Map].
type Entry struct{ Key, Value any }

// Duration is a CQL duration. Its parts must not differ in sign.
type Duration struct {
	Months, Days int32
	Nanoseconds  int64
}

// Date is a day of the Gregorian calendar, without a time zone. Its JSON is an object; see [JSONDate].
type Date struct {
	Year  int
	Month time.Month
	Day   int
}

// DateOf returns the day of t in its own location.
func DateOf(t time.Time) Date {
	year, month, day := t.Date()
	return Date{year, month, day}
}

// Time returns the start of the day in UTC.
func (d Date) Time() time.Time { return time.Date(d.Year, d.Month, d.Day, 0, 0, 0, 0, time.UTC) }

func (d Date) String() string { return fmt.Sprintf("%04d-%02d-%02d", d.Year, d.Month, d.Day) }

// UUID is a uuid or timeuuid. Any other type based on [16]byte works as well.
type UUID [16]byte

// ParseUUID reads the usual form with four hyphens.
func ParseUUID(text string) (UUID, error) {
	raw, _ := hex.DecodeString(strings.ReplaceAll(text, "-", ""))
	if len(raw) != len(UUID{}) || !strings.EqualFold(UUID(raw).String(), text) {
		return UUID{}, errors.New("the text is not a UUID such as 123e4567-e89b-42d3-a456-426614174000")
	}
	return UUID(raw), nil
}

func (u UUID) String() string {
	return fmt.Sprintf("%x-%x-%x-%x-%x", u[:4], u[4:6], u[6:8], u[8:10], u[10:])
}

// MarshalText implements [encoding.TextMarshaler].
func (u UUID) MarshalText() ([]byte, error) { return []byte(u.String()), nil }

// UnmarshalText implements [encoding.TextUnmarshaler].
func (u *UUID) UnmarshalText(text []byte) (err error) {
	*u, err = ParseUUID(string(text))
	return err
}

// Decimal is the number Unscaled × 10^-Scale. The zero value is 0. Its JSON is an object; see [JSONDecimal].
type Decimal struct {
	Unscaled *big.Int
	Scale    int32
}

// ParseDecimal reads a number such as "12.50" or "1e-3", and keeps its scale.
func ParseDecimal(text string) (Decimal, error) {
	mantissa, power, hasPower := strings.Cut(strings.ToLower(text), "e")
	if !hasPower {
		power = "0"
	}
	whole, fraction, _ := strings.Cut(mantissa, ".")

	unscaled, isNumber := new(big.Int).SetString(whole+fraction, 10)
	exponent, err := strconv.ParseInt(power, 10, 40)
	scale := int64(len(fraction)) - exponent
	if !isNumber || err != nil || strings.ContainsAny(fraction, "+-") || scale != int64(int32(scale)) {
		return Decimal{}, fmt.Errorf("the text is not a decimal such as 12.50 with a scale up to %d", math.MaxInt32)
	}
	return Decimal{unscaled, int32(scale)}, nil
}

// String returns a form that [ParseDecimal] reads without loss.
func (d Decimal) String() string {
	text := cmp.Or(d.Unscaled, new(big.Int)).String()
	if d.Scale == 0 {
		return text
	}
	if d.Scale < 0 || d.Scale > plainScaleMax {
		return fmt.Sprintf("%se%d", text, -int64(d.Scale))
	}

	digits := strings.TrimPrefix(text, "-")
	sign := text[:len(text)-len(digits)]
	digits = fmt.Sprintf("%0*s", int(d.Scale)+1, digits)
	point := len(digits) - int(d.Scale)
	return sign + digits[:point] + "." + digits[point:]
}
