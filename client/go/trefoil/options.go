// The options of one request.

package trefoil

import (
	"cmp"
	"fmt"
	"math"
	"time"

	"trefoil.example/trefoil.git/client/go/pb"
)

// Option changes one request. Pass it among the arguments:
//
//	db.Query(ctx, "SELECT * FROM events WHERE day = ?", day, trefoil.LocalOne, trefoil.PageSize(100))
type Option interface{ isOption() }

// Consistency is an [Option] that says how many replicas must respond.
type Consistency int32

// The consistency levels; see docs/consistency.md.
const (
	One         = Consistency(pb.Consistency_CONSISTENCY_ONE)
	Two         = Consistency(pb.Consistency_CONSISTENCY_TWO)
	Three       = Consistency(pb.Consistency_CONSISTENCY_THREE)
	Quorum      = Consistency(pb.Consistency_CONSISTENCY_QUORUM)
	All         = Consistency(pb.Consistency_CONSISTENCY_ALL)
	LocalOne    = Consistency(pb.Consistency_CONSISTENCY_LOCAL_ONE)
	LocalQuorum = Consistency(pb.Consistency_CONSISTENCY_LOCAL_QUORUM)
	EachQuorum  = Consistency(pb.Consistency_CONSISTENCY_EACH_QUORUM)
)

// SerialConsistency is an [Option] that sets the level of a conditional write, or makes a SELECT a serial read.
type SerialConsistency int32

// The serial levels; see docs/conditional-writes.md. Conditional writes default to Serial.
const (
	Serial      = SerialConsistency(pb.SerialConsistency_SERIAL_CONSISTENCY_SERIAL)
	LocalSerial = SerialConsistency(pb.SerialConsistency_SERIAL_CONSISTENCY_LOCAL_SERIAL)
)

type (
	// Timeout is an [Option] that replaces Config.Timeout.
	Timeout time.Duration
	// WriteTime is an [Option] that sets the timestamp of a write that you resend or backdate, in microseconds since
	// 1970. For a time in the future, write USING TIMESTAMP. Additions to a list are then not retried after an unknown
	// outcome.
	WriteTime int64
	// PageSize is an [Option] that limits the rows per page; 0 uses the node's default.
	PageSize int
	// Page is an [Option] that fetches a single page: the first for nil, or else the one at a [Rows.PagingState].
	Page []byte
	// Trace is an [Option] that makes the server record a trace; see Result.TraceID.
	Trace bool
	// SkipUnknownColumns is an [Option] that lets a struct lack fields for some columns, so that SELECT * survives
	// ALTER TABLE ADD. A misspelled field then stays zero without an error.
	SkipUnknownColumns bool
)

// Unpaged fetches all rows in one message, as ORDER BY with IN on the partition key requires.
const Unpaged PageSize = -1

func (Consistency) isOption()        {}
func (SerialConsistency) isOption()  {}
func (Timeout) isOption()            {}
func (WriteTime) isOption()          {}
func (PageSize) isOption()           {}
func (Page) isOption()               {}
func (Trace) isOption()              {}
func (SkipUnknownColumns) isOption() {}

type options struct {
	consistency Consistency
	serial      SerialConsistency
	timeout     time.Duration
	writeTime   *int64
	pageSize    PageSize
	pagingState []byte
	singlePage  bool
	trace       bool
	skipUnknown bool
}

func (o *options) set(option Option) error {
	switch option := option.(type) {
	case Consistency:
		o.consistency = cmp.Or(option, o.consistency)
	case SerialConsistency:
		o.serial = option
	case Timeout:
		if option <= 0 {
			return fmt.Errorf("the timeout must be positive, but is %v", time.Duration(option))
		}
		o.timeout = time.Duration(option)
	case WriteTime:
		o.writeTime = new(int64(option))
	case PageSize:
		if option < Unpaged || option > math.MaxInt32 {
			return fmt.Errorf("the page size must be Unpaged or from 0 to %d, but is %d", math.MaxInt32, option)
		}
		o.pageSize = option
	case Page:
		o.pagingState = option
		o.singlePage = true
	case Trace:
		o.trace = bool(option)
	case SkipUnknownColumns:
		o.skipUnknown = bool(option)
	default:
		return fmt.Errorf("%T is not an option; pass options by value", option)
	}
	return nil
}
