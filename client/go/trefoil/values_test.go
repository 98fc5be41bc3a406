// Conversions of Go types. The shared suite checks the serialized forms against a server.

package trefoil

import (
	"database/sql"
	"database/sql/driver"
	"math"
	"math/big"
	"math/rand/v2"
	"net"
	"net/netip"
	"reflect"
	"strings"
	"testing"
	"time"

	"trefoil.example/trefoil.git/client/go/pb"
)

type (
	userID [16]byte
	label  string
	moment time.Time
	loop   *loop
	// stars is stored as text.
	stars int
	Base  struct{ PosX int }
	point struct {
		*Base
		Note    *string `cql:"Two Words"`
		Ignored int     `cql:"-"`
	}
)

func (s stars) Value() (driver.Value, error) { return strings.Repeat("*", int(s)), nil }

func (s *stars) Scan(value any) error {
	text, _ := value.(string)
	*s = stars(len(text))
	return nil
}

func scalar(k kind) *pb.Type { return &pb.Type{Kind: &pb.Type_Scalar{Scalar: pb.Scalar(k)}} }

func listOf(element *pb.Type) *pb.Type { return &pb.Type{Kind: &pb.Type_List{List: element}} }

func mapOf(key, value *pb.Type) *pb.Type {
	return &pb.Type{Kind: &pb.Type_Map_{Map: &pb.Type_Map{Key: key, Value: value}}}
}

var (
	intType    = scalar(kindInt)
	textType   = scalar(kindText)
	setType    = &pb.Type{Kind: &pb.Type_Set{Set: textType}}
	pointType  = &pb.Type{Kind: &pb.Type_Udt{Udt: "point"}}
	tupleType  = &pb.Type{Kind: &pb.Type_Tuple_{Tuple: &pb.Type_Tuple{Elements: []*pb.Type{intType, intType}}}}
	vectorType = &pb.Type{Kind: &pb.Type_Vector_{Vector: &pb.Type_Vector{Element: textType, Dimension: 2}}}
	leapDay    = time.Date(2024, 2, 29, 0, 0, 0, 0, time.UTC)
	someIP     = netip.MustParseAddr("192.0.2.1")
)

// Each value is written and then read into the type of `read`. That gives `read`, or an error with `problem`.
var conversions = []struct {
	column        *pb.Type
	written, read any
	problem       string
}{
	{intType, uint8(7), big.NewInt(7), ""},
	{intType, new(new(-7)), sql.NullInt16{Int16: -7, Valid: true}, ""},
	{intType, sql.Null[int]{V: 1}, (*int)(nil), ""},
	{intType, (*stars)(nil), sql.Null[int]{}, ""},
	{intType, nil, int32(0), "use a pointer"},
	{intType, Empty, int64(0), "trefoil.Empty"},
	{intType, 128, int8(0), "does not fit int8"},
	{intType, -1, uint64(0), "does not fit uint64"},
	{intType, 65, "", "string does not match int"},
	{intType, 1, loop(nil), "pointers"},
	{scalar(kindBigint), uint64(1 << 63), 0, "out of range"},
	{scalar(kindVarint), "18446744073709551615", uint64(math.MaxUint64), ""},
	{scalar(kindVarint), uint64(1 << 63), 0, "does not fit"},
	{scalar(kindFloat), 3, 3.0, ""},
	{scalar(kindFloat), 0.1, float32(0.1), ""},
	{scalar(kindFloat), 1e-60, 0.0, "out of range"},
	{scalar(kindFloat), 0.0, 0.0, ""},
	{scalar(kindFloat), 3.4028235e38, math.MaxFloat32, ""},
	{scalar(kindFloat), math.Inf(-1), math.Inf(-1), ""},
	{scalar(kindFloat), -1e39, 0.0, "out of range"},
	{scalar(kindFloat), 1<<24 + 1, 0.0, "rounded"},
	{scalar(kindDouble), int64(1<<53 + 1), 0.0, "rounded"},
	{scalar(kindDouble), 0.1, float32(0), "does not fit"},
	{scalar(kindDecimal), "-5.0e-2", "-0.050", ""},
	{scalar(kindDecimal), Decimal{Scale: math.MinInt32}, "0e2147483648", ""},
	{scalar(kindDecimal), 12, Decimal{big.NewInt(12), 0}, ""},
	{scalar(kindDecimal), ".-5", "", "not a decimal"},
	{textType, stars(3), label("***"), ""},
	{textType, []byte("**"), stars(2), ""},
	{textType, "\xff", "", "UTF-8"},
	{textType, net.IP{10, 0, 0, 1}, "", "does not match"},
	{textType, UUID{}, "", "does not match"},
	{textType, "10.0.0.1", net.IP{}, "does not match"},
	{textType, "sixteen letters!", UUID{}, "does not match"},
	{scalar(kindBlob), []byte{}, []byte{}, ""},
	{scalar(kindBlob), []byte{1, 2, 3}, [2]byte{}, "does not fit"},
	{scalar(kindUUID), userID{0: 0xab}, "ab000000-0000-0000-0000-000000000000", ""},
	{scalar(kindUUID), "AB000000-0000-0000-0000-000000000001", userID{0: 0xab, 15: 1}, ""},
	{scalar(kindUUID), "sixteen letters!", "", "not a UUID"},
	{scalar(kindInet), net.ParseIP("192.0.2.1"), sql.Null[netip.Addr]{V: someIP, Valid: true}, ""},
	{scalar(kindInet), someIP, net.IP{192, 0, 2, 1}, ""},
	{scalar(kindInet), "::ffff:192.0.2.1", net.IP{}, "does not fit"},
	{scalar(kindInet), "fe80::1%eth0", "", "zone"},
	{scalar(kindTimestamp), moment(leapDay.Add(time.Microsecond)), moment(leapDay), ""},
	{scalar(kindTimestamp), time.Unix(1<<60, 0), leapDay, "out of range"},
	{scalar(kindDate), time.Date(2024, 2, 29, 0, 0, 0, 0, time.FixedZone("", 7200)), leapDay, ""},
	{scalar(kindDate), leapDay.Add(1), Date{}, "time of day"},
	{scalar(kindDate), Date{2023, 2, 29}, Date{}, "out of range"},
	{scalar(kindTime), 24 * time.Hour, time.Hour, "out of range"},
	{scalar(kindDuration), -time.Hour, -time.Hour, ""},
	{scalar(kindDuration), Duration{Days: 1}, time.Hour, "does not fit"},
	{scalar(kindDuration), Duration{Months: -1, Days: 1}, Duration{}, "sign"},
	{listOf(listOf(intType)), [][]int{nil, {1}}, [][]int8{{}, {1}}, ""},
	{listOf(textType), []any{"a", Unset}, []string{}, "element 1: only a whole marker"},
	{setType, map[label]struct{}{"a": {}}, map[string]struct{}{"a": {}}, ""},
	{setType, []string(nil), []string(nil), ""},
	{mapOf(textType, intType), map[string]int{"a": 1, "b": 2}, map[label]*int{"a": new(1), "b": new(2)}, ""},
	{mapOf(listOf(intType), intType), Map{{[]int{1}, 2}}, map[any]any{}, "use trefoil.Map"},
	{mapOf(scalar(kindDouble), intType), Map{{0, 1}, {math.Copysign(0, -1), 2}}, map[float64]int{}, "keys apart"},
	{mapOf(scalar(kindTimestamp), intType), map[time.Time]int{leapDay: 1, leapDay.Add(1): 2}, Map{}, "two keys"},
	{vectorType, []string{"a", ""}, [2]string{"a", ""}, ""},
	{tupleType, struct{ A, B int }{1, 2}, struct{ C, D int8 }{1, 2}, ""},
	{tupleType, []int{1}, []any{}, "1 elements instead of 2"},
	{pointType, point{&Base{1}, new("n"), 5}, point{&Base{1}, new("n"), 0}, ""},
	{pointType, point{}, map[string]any{"pos_x": nil, "Two Words": nil}, ""},
	{pointType, map[string]int{"pos_x": 1}, Base{1}, ""},
	{pointType, struct{ PosY int }{}, Base{}, "PosY matches none"},
	{pointType, struct{ PosX, Pos_X int }{}, Base{}, "exactly one field"},
	{pointType, struct{ posX int }{}, Base{}, "no exported fields"},
}

func resolved(t *testing.T, column *pb.Type) *cqlType {
	fields := []*pb.UserType_Field{{Name: "pos_x", Type: intType}, {Name: "Two Words", Type: textType}}
	h, err := newHeading([]*pb.ResultColumn{{Type: column, UserTypes: []*pb.UserType{{Name: "point", Fields: fields}}}})
	succeed(t, err)
	return h.types[0]
}

func TestConversions(t *testing.T) {
	for _, c := range conversions {
		column := resolved(t, c.column)
		t.Run(column.String(), func(t *testing.T) {
			target := reflect.New(reflect.TypeOf(c.read))
			raw, isNull, err := appendNullable([]byte{}, column, reflect.ValueOf(c.written))
			if isNull {
				raw = nil
			}
			if err == nil {
				err = scan(column, raw, target.Interface())
			}

			if c.problem != "" {
				failWith(t, err, c.problem)
				return
			}
			succeed(t, err)
			equal(t, target.Elem().Interface(), c.read)
		})
	}
}

// Every value meets every type. What is accepted must be readable, and no damage to it may cause a panic.
func TestAnyValueWithAnyType(t *testing.T) {
	var cycle any
	cycle = &cycle
	values := []any{cycle, make(chan int), t.Name, 1i, true, new(error), map[any]any{nil: nil}, struct{ *point }{}}
	columns := map[string]*cqlType{}
	for k := kindASCII; k <= kindCounter; k++ {
		columns[resolved(t, scalar(k)).name] = resolved(t, scalar(k))
	}
	for _, c := range conversions {
		values = append(values, c.written, c.read)
		columns[resolved(t, c.column).String()] = resolved(t, c.column)
	}

	for _, column := range columns {
		random := rand.New(rand.NewPCG(1, 2))
		for _, value := range values {
			raw, _, err := appendNullable(nil, column, reflect.ValueOf(value))
			if err != nil {
				continue
			}
			succeed(t, scan(column, raw, new(any)))

			for _, other := range values {
				if other != nil {
					_ = scan(column, raw, reflect.New(reflect.TypeOf(other)).Interface())
					_ = scan(column, raw, reflect.Zero(reflect.TypeOf(other)).Interface())
					_ = scan(column, damaged(random, raw), new(any))
				}
			}
		}
	}
}

func damaged(random *rand.Rand, raw []byte) []byte {
	raw = append(raw[:len(raw):len(raw)], 0)
	raw[random.IntN(len(raw))] = byte(random.Int())
	return raw[:len(raw)-min(random.IntN(3), len(raw))]
}

func TestUnusableTypes(t *testing.T) {
	recursive := []*pb.UserType{{Name: "point", Fields: []*pb.UserType_Field{{Type: pointType}}}}
	for _, column := range []*pb.Type{nil, scalar(99), listOf(nil), pointType} {
		_, err := newHeading([]*pb.ResultColumn{{Name: "c", Type: column, UserTypes: recursive}})
		failWith(t, err, "cannot use the type of c")
	}
}

func TestTableOfSkipsLiteralsAndComments(t *testing.T) {
	keyspace, table := tableOf("-- from a\nSELECT 'it''s from b', $$ from c $$, \"from\" /* from d */ from App . \"T\"")
	equal(t, keyspace+" "+table, "app T")
}
