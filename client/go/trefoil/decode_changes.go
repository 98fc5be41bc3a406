// Decodes the batches of a change stream.

package trefoil

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"time"

	"trefoil.example/trefoil.git/client/go/pb"
)

var (
	errMalformedBatch = errors.New("the node sent a batch that does not match its columns")
	listPathType      = &cqlType{kind: kindTimeUUID, name: "timeuuid"}
)

// changeDecoder remembers the columns of one call.
type changeDecoder struct {
	schema  *ChangeSchema
	columns *heading
	// prefixes has the heading of the first n columns at index n.
	prefixes []*heading
}

func (d *changeDecoder) batch(message *pb.ChangeBatch, node string) (batch ChangeBatch, err error) {
	if message.Schema != nil || d.schema == nil {
		if err := d.setSchema(message.Schema); err != nil {
			return batch, err
		}
	}

	batch = ChangeBatch{WaitingFor: message.WaitingFor, Schema: d.schema, Node: node}
	if len(message.Cursor) > 0 {
		batch.Cursor = message.Cursor
	}
	if message.CompleteThroughUs != 0 {
		batch.CompleteThrough = time.UnixMicro(message.CompleteThroughUs).UTC()
	}
	if message.FollowedThroughUs != 0 {
		batch.FollowedThrough = time.UnixMicro(message.FollowedThroughUs).UTC()
	}

	for _, vnode := range message.CompletedSnapshots {
		batch.CompletedSnapshots = append(batch.CompletedSnapshots, int(vnode))
	}
	for _, gap := range message.Gaps {
		batch.Gaps = append(batch.Gaps, ChangeGap{Vnode: int(gap.Vnode), Reason: gap.Reason})
	}

	batch.Events = make([]ChangeEvent, len(message.Events))
	for index, event := range message.Events {
		if batch.Events[index], err = d.event(event); err != nil {
			break
		}
	}
	return batch, err
}

func (d *changeDecoder) setSchema(message *pb.ChangeSchema) (err error) {
	if d.columns, err = newHeading(message.GetColumns()); err != nil {
		return err
	}

	names := d.columns.names
	partitionEnd := int64(message.GetPartitionColumns())
	keyEnd := partitionEnd + int64(message.GetClusteringColumns())
	staticEnd := keyEnd + int64(message.GetStaticColumns())
	if staticEnd > int64(len(names)) {
		return errMalformedBatch
	}
	d.schema = &ChangeSchema{
		Columns:       slices.Clone(names),
		PartitionKey:  slices.Clone(names[:partitionEnd]),
		ClusteringKey: slices.Clone(names[partitionEnd:keyEnd]),
		Static:        slices.Clone(names[keyEnd:staticEnd]),
		Descending:    message.GetDescending(),
	}

	d.prefixes = nil
	for count := range len(names) + 1 {
		d.prefixes = append(d.prefixes, &heading{names: names[:count], types: d.columns.types[:count]})
	}
	return nil
}

func (d *changeDecoder) event(message *pb.ChangeEvent) (ChangeEvent, error) {
	event := ChangeEvent{
		Kind: ChangeKind(message.Kind), Vnode: int(message.Vnode), WriteTime: message.TimestampUs,
		Snapshot: message.Snapshot, Reason: message.Reason,
	}
	if event.Kind < ChangeReset || event.Kind > ChangeDeletePartition {
		return event, fmt.Errorf("the event kind %d is unknown; upgrade the client", message.Kind)
	}

	values, err := d.values(message.Values, 0)
	if err != nil || len(message.ExpiresAtS) > len(values) {
		return event, cmp.Or(err, errMalformedBatch)
	}
	event.columns = d.prefixes[len(values)]
	event.values = make([][]byte, len(values))
	event.Row = make(map[string]any, len(values))
	for index, name := range event.columns.names {
		event.values[index] = message.Values[index].GetRaw()
		event.Row[name] = values[index]
	}

	if len(message.ExpiresAtS) > 0 {
		event.ExpiresAt = map[string]time.Time{}
	}
	for index, seconds := range message.ExpiresAtS {
		if seconds != 0 {
			event.ExpiresAt[d.columns.names[index]] = time.Unix(seconds, 0).UTC()
		}
	}

	if len(message.ElementExpiries) > 0 {
		event.ElementExpiries = map[string][]ElementExpiry{}
	}
	for _, encoded := range message.ElementExpiries {
		if encoded.Column >= uint32(len(values)) {
			return event, errMalformedBatch
		}
		name := d.columns.names[encoded.Column]
		keys := elementKeys(d.columns.types[encoded.Column], values[encoded.Column])
		if event.ElementExpiries[name], err = elementExpiries(keys, encoded.ExpiresAtS); err != nil {
			return event, fmt.Errorf("column %s: %w", name, err)
		}
	}

	for _, encoded := range message.Cells {
		cell, err := d.cell(encoded)
		if err != nil {
			return event, err
		}
		event.Cells = append(event.Cells, cell)
	}

	if r := message.Range; r != nil {
		start, startErr := d.values(r.From, len(d.schema.PartitionKey))
		end, endErr := d.values(r.To, len(d.schema.PartitionKey))
		event.Range = ChangeRange{Start: start, End: end, StartExclusive: r.FromExclusive, EndExclusive: r.ToExclusive}
		err = cmp.Or(startErr, endErr)
	}
	return event, err
}

// elementKeys returns the ElementExpiry.Key of each element of a decoded value, in the order in which it was sent.
func elementKeys(t *cqlType, value any) (keys []any) {
	switch value := value.(type) {
	case Map:
		for _, entry := range value {
			keys = append(keys, entry.Key)
		}
	case map[string]any:
		for _, name := range t.names {
			keys = append(keys, name)
		}
	case []any:
		if t.kind == kindSet {
			return value
		}
		for index := range value {
			keys = append(keys, index)
		}
	}
	return keys
}

func elementExpiries(keys []any, expiresAtS []int64) ([]ElementExpiry, error) {
	if len(keys) != len(expiresAtS) {
		return nil, fmt.Errorf("the node sent %d expiry times for %d elements", len(expiresAtS), len(keys))
	}

	expiries := make([]ElementExpiry, len(keys))
	for index, seconds := range expiresAtS {
		expiries[index].Key = keys[index]
		if seconds != 0 {
			expiries[index].ExpiresAt = time.Unix(seconds, 0).UTC()
		}
	}
	return expiries, nil
}

// values decodes consecutive columns.
func (d *changeDecoder) values(encoded []*pb.Value, first int) (values []any, err error) {
	if first+len(encoded) > len(d.columns.types) {
		return nil, errMalformedBatch
	}

	values = make([]any, len(encoded))
	for index, value := range encoded {
		if values[index], err = decodeDynamic(d.columns.types[first+index], value.GetRaw()); err != nil {
			return nil, fmt.Errorf("column %s: %w", d.columns.names[first+index], err)
		}
	}
	return values, nil
}

func (d *changeDecoder) cell(message *pb.ChangedCell) (cell ChangedCell, err error) {
	cell = ChangedCell{Deleted: message.Deleted, WriteTime: message.TimestampUs}
	if message.ExpiresAtS != 0 {
		cell.ExpiresAt = time.Unix(message.ExpiresAtS, 0).UTC()
	}
	if message.Column == nil {
		return cell, nil
	}
	if *message.Column >= uint32(len(d.columns.names)) {
		return cell, errMalformedBatch
	}

	cell.Column = d.columns.names[*message.Column]
	t := d.columns.types[*message.Column]
	if message.Path != nil {
		cell.Path, t, err = decodePath(t, message.Path)
	}
	if err == nil && t != nil {
		cell.Value, err = decodeDynamic(t, message.Value.GetRaw())
	}
	if err != nil {
		return cell, fmt.Errorf("column %s: %w", cell.Column, err)
	}
	return cell, nil
}

// decodePath also returns the type of the element's value, which is nil in a set.
func decodePath(t *cqlType, encoded *pb.Value) (path any, element *cqlType, err error) {
	switch t.kind {
	case kindList:
		path, err = decodeDynamic(listPathType, encoded.GetRaw())
		return path, t.types[0], err
	case kindSet:
		path, err = decodeDynamic(t.types[0], encoded.GetRaw())
		return path, nil, err
	case kindMap:
		path, err = decodeDynamic(t.types[0], encoded.GetRaw())
		return path, t.types[1], err
	case kindUser:
		name := cmp.Or(encoded.GetText(), string(encoded.GetRaw()))
		if index := slices.Index(t.names, name); index >= 0 {
			return name, t.types[index], nil
		}
	}
	return nil, nil, errMalformedBatch
}
