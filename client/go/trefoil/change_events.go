// The batches and events of a change stream.

package trefoil

import (
	"strings"
	"time"

	"trefoil.example/trefoil.git/client/go/pb"
)

// ChangeKind says what to do with an event.
type ChangeKind int32

const (
	// ChangeReset discards everything of a vnode. Its snapshot follows.
	ChangeReset = ChangeKind(pb.ChangeEvent_KIND_RESET)
	// ChangeRow replaces a row. Its static columns are nil.
	ChangeRow = ChangeKind(pb.ChangeEvent_KIND_ROW)
	// ChangeStaticRow replaces the static columns of a partition.
	ChangeStaticRow = ChangeKind(pb.ChangeEvent_KIND_STATIC_ROW)
	// ChangeWrite has cells of one row, in [MutationsView].
	ChangeWrite = ChangeKind(pb.ChangeEvent_KIND_WRITE)
	// ChangeDeleteRow deletes a row.
	ChangeDeleteRow = ChangeKind(pb.ChangeEvent_KIND_DELETE_ROW)
	// ChangeDeleteRange deletes a range of rows in a partition.
	ChangeDeleteRange = ChangeKind(pb.ChangeEvent_KIND_DELETE_RANGE)
	// ChangeDeletePartition deletes a partition with its static columns.
	ChangeDeletePartition = ChangeKind(pb.ChangeEvent_KIND_DELETE_PARTITION)
)

// String returns a name such as "delete_row".
func (k ChangeKind) String() string {
	return strings.ToLower(strings.TrimPrefix(pb.ChangeEvent_Kind(k).String(), "KIND_"))
}

// ChangeBatch holds some events, or none, and the position after them.
type ChangeBatch struct {
	Events []ChangeEvent
	// Cursor is set about once a second, and is otherwise nil. Save it once the events are processed.
	Cursor []byte
	// CompleteThrough is the watermark. It is zero during a snapshot.
	CompleteThrough time.Time
	// WaitingFor says why the stream makes no progress. It is usually empty.
	WaitingFor string
	// Schema is shared between batches.
	Schema *ChangeSchema
	// Node is the address of the node that sent the batch.
	Node string
	// FollowedThrough is the watermark of the changes alone, which advances during snapshots too. Every write that a
	// quorum of this region had acknowledged between the stream's start and this time has been delivered. It is zero
	// until the node has established one, also after a failover.
	FollowedThrough time.Time
	// CompletedSnapshots has the vnodes whose snapshot is complete after these events, and was not before.
	CompletedSnapshots []int
	// Gaps replace resets and their snapshots if ChangeOptions.HistoryOnly is set.
	Gaps []ChangeGap
}

// ChangeGap says that rows of a vnode may have changed without an event.
type ChangeGap struct {
	Vnode  int
	Reason pb.ResetReason
}

// ChangeSchema has the names of a table's columns.
type ChangeSchema struct {
	Columns, PartitionKey, ClusteringKey, Static []string
	// Descending says for each clustering column whether it is sorted in descending order.
	Descending []bool
}

// ChangeEvent is one change. Its values are as if scanned into an any.
type ChangeEvent struct {
	Kind ChangeKind
	// Vnode is that of the partition. Store it with each row, for ChangeReset.
	Vnode int
	// Row has all columns for ChangeRow and ChangeStaticRow, none for ChangeReset, and otherwise the primary or
	// partition key.
	Row map[string]any
	// ExpiresAt has the columns of Row that expire. Expiry sends no event.
	ExpiresAt map[string]time.Time
	// ElementExpiries has the non-frozen columns of Row whose elements expire at different times. Each has one item per
	// element, entry or field, in the order of the value.
	ElementExpiries map[string][]ElementExpiry
	// Range has the rows of a ChangeDeleteRange.
	Range ChangeRange
	// Cells are those of a ChangeWrite.
	Cells []ChangedCell
	// WriteTime is the timestamp of a deletion in MutationsView, in microseconds since 1970.
	WriteTime int64
	// Snapshot is set if the event belongs to one.
	Snapshot bool
	// Reason is the cause of a ChangeReset.
	Reason pb.ResetReason

	columns *heading
	values  [][]byte
}

// ElementExpiry says when one element of a collection, or one field of a user-defined value, expires.
type ElementExpiry struct {
	// Key identifies the element even in a Go map, which has no order. It is a map's key or a set's element, as if
	// scanned into an any, a list element's index as an int, or a field's name.
	Key any
	// ExpiresAt is zero if the element does not expire.
	ExpiresAt time.Time
}

// ChangeRange lies between two prefixes of the clustering key, in the table's order. An empty prefix is no bound.
type ChangeRange struct {
	Start, End                   []any
	StartExclusive, EndExclusive bool
}

// ChangedCell is a cell that was written or deleted.
type ChangedCell struct {
	// Column is empty for the row marker of an INSERT.
	Column string
	// Path is a map's key, a set's element, a list element's ID or a field's name. It is nil for the whole column.
	Path    any
	Value   any
	Deleted bool
	// WriteTime is in microseconds since 1970.
	WriteTime int64
	// ExpiresAt is zero if the cell does not expire.
	ExpiresAt time.Time
}

// ScanChange returns an event's Row as [ScanRow] would, except that a struct may lack columns, so that ALTER TABLE does
// not break a running consumer. It must not also have a field that matches no column, which may be misspelled.
func ScanChange[T any](event ChangeEvent) (T, error) {
	return ScanRow[T](&Rows{
		columns: event.columns, values: event.values, hasRow: event.columns != nil,
		isChange: true, hasAllColumns: event.Kind == ChangeRow || event.Kind == ChangeStaticRow,
	})
}
