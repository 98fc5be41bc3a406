// The JSON of decimals, dates and dynamic values.

package trefoil

import (
	"encoding/json"
	"math"
	"math/big"
	"testing"
)

func jsonOf(t *testing.T, value any) string {
	t.Helper()
	data, err := json.Marshal(value)
	succeed(t, err)
	return string(data)
}

// checkJSON reads each key as a T, and expects to write its value. An empty value stands for an error.
func checkJSON[T any](t *testing.T, cases map[string]string) {
	t.Helper()
	for input, output := range cases {
		var value T
		if err := json.Unmarshal([]byte(input), &value); (err != nil) != (output == "") {
			t.Errorf("%s gave %v with the error %v", input, value, err)
		} else if err == nil {
			equal(t, jsonOf(t, value), output)
		}
	}
}

func TestTheReleasedTypesKeepTheirJSON(t *testing.T) {
	decimal := `{"Unscaled":1250,"Scale":2}`
	date := `{"Year":2024,"Month":2,"Day":29}`
	checkJSON[Decimal](t, map[string]string{decimal: decimal})
	checkJSON[Date](t, map[string]string{date: date})
	checkJSON[Map](t, map[string]string{`[{"Key":1,"Value":2}]`: `[{"Key":1,"Value":2}]`})
}

func TestJSONDecimal(t *testing.T) {
	checkJSON[JSONDecimal](t, map[string]string{
		`"12.50"`: `"12.50"`, `-0.050`: `"-0.050"`, `1E+3`: `"1e3"`, `"\u0031"`: `"1"`, `null`: `"0"`,
		`1e999999999`: `"1e999999999"`, `9007199254740993.1`: `"9007199254740993.1"`,
		`""`: "", `"1,5"`: "", `"NaN"`: "", `"null"`: "", `true`: "", `{}`: "", `1e9999999999`: "",
	})
}

func TestJSONDate(t *testing.T) {
	checkJSON[JSONDate](t, map[string]string{
		`"2024-02-29"`: `"2024-02-29"`, `"-0001-12-31"`: `"-0001-12-31"`, `"5881580-07-11"`: `"5881580-07-11"`,
		`"0000-00-00"`: `"0000-00-00"`, `null`: `"0000-00-00"`,
		`"2023-02-29"`: "", `"2024-2-9"`: "", `"24-02-29"`: "", `"2024-02-29T00:00:00Z"`: "", `""`: "", `20240229`: "",
	})
}

func TestForJSON(t *testing.T) {
	price := Decimal{big.NewInt(1250), 2}
	day := DateOf(leapDay)
	row := map[string]any{
		"list": []any{map[string]any{"day": day}, nil},
		"map":  Map{{day, price}, {int32(1), 1}, {`"a"`, 2}, {[]any{price, true}, 3}, {math.NaN(), 4}},
		"null": []any{[]any(nil), Map(nil), map[string]any(nil)},
	}

	equal(t, jsonOf(t, ForJSON(row)), `{"list":[{"day":"2024-02-29"},null],`+
		`"map":{"\"a\"":2,"1":1,"2024-02-29":"12.50","NaN":4,"[\"12.50\",true]":3},"null":[null,null,null]}`)
	equal[any](t, row["list"], []any{map[string]any{"day": day}, nil})
}
