// The usual JSON forms of decimals, dates and maps. Decimal and Date must not get marshaling methods themselves,
// because programs have stored their JSON as objects.

package trefoil

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"regexp"
	"strconv"
	"time"
)

var (
	// The years of a CQL date have up to seven digits.
	datePattern = regexp.MustCompile(`^(-?\d{4,7})-(\d\d)-(\d\d)$`)
	errDateText = errors.New("the text is not a date such as 2024-02-29")
)

// JSONDecimal is a [Decimal] whose JSON is a string such as "12.50", which JavaScript does not round. It also accepts a
// JSON number. To produce a number, read the column into a [json.Number] instead.
type JSONDecimal Decimal

func (d JSONDecimal) String() string { return Decimal(d).String() }

// MarshalText implements [encoding.TextMarshaler].
func (d JSONDecimal) MarshalText() ([]byte, error) { return []byte(d.String()), nil }

// UnmarshalText implements [encoding.TextUnmarshaler].
func (d *JSONDecimal) UnmarshalText(text []byte) error {
	parsed, err := ParseDecimal(string(text))
	if err == nil {
		*d = JSONDecimal(parsed)
	}
	return err
}

// UnmarshalJSON implements [json.Unmarshaler]. Null leaves the value unchanged.
func (d *JSONDecimal) UnmarshalJSON(data []byte) error {
	if string(data) == "null" {
		return nil
	}
	return d.UnmarshalText([]byte(unquoteJSON(data)))
}

// JSONDate is a [Date] whose JSON is a string such as "2024-02-29". The zero value is "0000-00-00".
type JSONDate Date

func (d JSONDate) String() string {
	if d.Year < 0 {
		return "-" + Date{-d.Year, d.Month, d.Day}.String()
	}
	return Date(d).String()
}

// MarshalText implements [encoding.TextMarshaler].
func (d JSONDate) MarshalText() ([]byte, error) { return []byte(d.String()), nil }

// UnmarshalText implements [encoding.TextUnmarshaler].
func (d *JSONDate) UnmarshalText(text []byte) error {
	parts := datePattern.FindStringSubmatch(string(text))
	if parts == nil {
		return errDateText
	}

	year, _ := strconv.Atoi(parts[1])
	month, _ := strconv.Atoi(parts[2])
	day, _ := strconv.Atoi(parts[3])
	date := Date{year, time.Month(month), day}
	if date != (Date{}) && DateOf(date.Time()) != date {
		return errDateText
	}

	*d = JSONDate(date)
	return nil
}

// ForJSON converts what was read into an any, a map[string]any or a slice of them, for [json.Marshal]. At any depth, a
// [Decimal] becomes a [JSONDecimal], a [Date] a [JSONDate], and a [Map] an object with the JSON of its keys as names.
// It does not change its argument, and does not look into other types, such as structs.
func ForJSON(value any) any {
	switch value := value.(type) {
	case Decimal:
		return JSONDecimal(value)
	case Date:
		return JSONDate(value)
	case []any:
		return sliceForJSON(value)
	case []map[string]any:
		return sliceForJSON(value)
	case map[string]any:
		if value == nil {
			return nil
		}
		object := make(map[string]any, len(value))
		for name, field := range value {
			object[name] = ForJSON(field)
		}
		return object
	case Map:
		if value == nil {
			return nil
		}
		object := make(map[string]any, len(value))
		for _, entry := range value {
			object[keyForJSON(entry.Key)] = ForJSON(entry.Value)
		}
		return object
	}
	return value
}

func sliceForJSON[T any](elements []T) []any {
	if elements == nil {
		return nil
	}

	converted := make([]any, len(elements))
	for index, element := range elements {
		converted[index] = ForJSON(element)
	}
	return converted
}

func keyForJSON(key any) string {
	if text, isText := key.(string); isText {
		return text
	}

	data, err := json.Marshal(ForJSON(key))
	if err != nil {
		// JSON has no form for keys such as NaN.
		return fmt.Sprint(key)
	}
	return unquoteJSON(data)
}

// unquoteJSON returns the content of a JSON string, and any other JSON as it is.
func unquoteJSON(data []byte) (text string) {
	if bytes.HasPrefix(data, []byte(`"`)) && json.Unmarshal(data, &text) == nil {
		return text
	}
	return string(data)
}
