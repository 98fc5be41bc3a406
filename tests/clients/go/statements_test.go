// What the shared suite does not cover of the Go client's API, on one real node. tests/python/go_client.py runs it.

package main

import (
	"context"
	"errors"
	"log"
	"reflect"
	"strings"
	"testing"
	"time"

	"trefoil.example/trefoil.git/client/go/trefoil"
	"trefoil.example/trefoil.git/client/go/trefoiltest"
)

var cluster *trefoiltest.Cluster

func TestMain(m *testing.M) {
	cluster = must(trefoiltest.Launch(trefoiltest.Options{Schema: []string{"testdata/schema.cql"}}))
	m.Run()
	if err := cluster.Close(); err != nil {
		log.Fatal(err)
	}
}

func equal[T any](t *testing.T, found, expected T) {
	t.Helper()
	if !reflect.DeepEqual(found, expected) {
		t.Fatalf("expected %+v, found %+v", expected, found)
	}
}

func failWith(t *testing.T, err error, text string) {
	t.Helper()
	if err == nil || !strings.Contains(err.Error(), text) || errors.Is(err, trefoil.ErrUnknownOutcome) {
		t.Errorf("expected a definite error with %q, found %v", text, err)
	}
}

func errorOf[T any](_ T, err error) error { return err }

func TestTypedRowsAndNamedValues(t *testing.T) {
	type address struct {
		City    string
		ZipCode int
	}
	type user struct {
		ID   int
		Name string `cql:"user_name"`
		Home *address
		Seen time.Time
	}
	ctx := t.Context()
	db := cluster.Connect(t)

	ada := user{1, "Ada", &address{"London", 7}, time.UnixMilli(5).UTC()}
	values := trefoil.Named{"id": 1, "userName": ada.Name, "home": ada.Home, "seen": ada.Seen}
	insert := "INSERT INTO app.users (id, user_name, home, seen) VALUES (?, :userName, ?, ?)"
	written := time.Now().UnixMicro()
	must(db.Exec(ctx, insert, values, trefoil.WriteTime(written)))

	from := " FROM app.users WHERE id = ?"
	equal(t, must(trefoil.Select[*user](ctx, db, "SELECT *"+from, 1)), []*user{&ada})
	equal(t, must(trefoil.Get[user](ctx, db, "SELECT home"+from, 1)), user{Home: ada.Home})
	equal(t, must(trefoil.Get[address](ctx, db, "SELECT home"+from, 1)), *ada.Home)
	equal(t, must(trefoil.Get[time.Time](ctx, db, "SELECT seen"+from, 1)), ada.Seen)
	equal(t, must(trefoil.Get[int64](ctx, db, "SELECT writetime(seen)"+from, 1)), written)
	equal(t, errorOf(trefoil.Get[user](ctx, db, "SELECT *"+from, -1)), trefoil.ErrNoRows)
	equal(t, db.QueryRow(ctx, "SELECT id"+from, -1).Scan(nil), trefoil.ErrNoRows)
	failWith(t, errorOf(trefoil.Get[address](ctx, db, "SELECT id"+from, 1)), "no exported field for the column id")
	failWith(t, db.QueryRow(ctx, "SELECT id"+from, 1).Scan(1), "must be a pointer")

	must(db.Exec(ctx, "ALTER TYPE app.address ADD floor int"))
	values["home"] = map[string]any{"city": "Paris", "zip_code": 8, "floor": 2}
	must(db.Exec(ctx, insert, values))
	equal(t, must(trefoil.Get[address](ctx, db, "SELECT home"+from, 1)), address{"Paris", 8})
}

func TestMistakes(t *testing.T) {
	db := cluster.Connect(t)
	for problem, args := range map[string][]any{
		"no bind marker named key":         {trefoil.Named{"id": 1, "key": 1}},
		"the marker id has no value":       {trefoil.Named{}},
		"differ only in case":              {trefoil.Named{"id": 1, "ID": 2}},
		"invalid value for id of type int": {"one"},
		"page size":                        {1, trefoil.PageSize(-2)},
		"not an option":                    {1, (*trefoil.Timeout)(nil)},
	} {
		failWith(t, errorOf(db.Exec(t.Context(), "DELETE FROM app.users WHERE id = ?", args...)), problem)
	}

	failWith(t, errorOf(db.Exec(t.Context(), "/* first */ use app")), "set Config.Keyspace")
	failWith(t, errorOf(db.Exec(t.Context(), "SELEKT ?", 1)), "SELEKT")
	failWith(t, errorOf(db.Exec(t.Context(), "DROP TABLE app.absent")), "absent")
	failWith(t, errorOf(db.Exec(t.Context(), "SELECT \xff")), "UTF-8")
}

func TestConditionalWrites(t *testing.T) {
	ctx := t.Context()
	db := cluster.Connect(t)
	claim := "UPDATE app.users SET user_name = ? WHERE id = 2 IF user_name = null"
	equal(t, must(db.Exec(ctx, claim, "first", trefoil.LocalSerial)).Applied, true)

	var batch trefoil.Batch
	batch.Add(claim, "second")
	equal(t, must(db.ExecBatch(ctx, batch, trefoil.LocalSerial)).Applied, false)
	equal(t, must(db.Exec(ctx, claim, "third", trefoil.LocalSerial)).Current, map[string]any{"user_name": "first"})
}

func TestPagesAndWarnings(t *testing.T) {
	ctx := t.Context()
	var warnings []string
	config := cluster.Config()
	config.Keyspace = "app"
	config.OnWarning = func(_ context.Context, warning string) { warnings = append(warnings, warning) }
	db := must(trefoil.Connect(ctx, config))
	defer db.Close()
	for n := range 3 {
		must(db.Exec(ctx, "INSERT INTO events (k, n) VALUES (1, ?)", n))
	}

	var state []byte
	for _, expected := range [][]int{{0, 1}, {2}} {
		rows := must(db.Query(ctx, "SELECT n FROM events WHERE k = 1", trefoil.PageSize(2), trefoil.Page(state)))
		var page []int
		for rows.Next() {
			page = append(page, must(trefoil.ScanRow[int](rows)))
		}
		equal(t, page, expected)
		state = rows.PagingState()
	}
	equal(t, len(state), 0)

	ordered := "SELECT n FROM events WHERE k IN ? ORDER BY n DESC"
	equal(t, must(trefoil.Select[int](ctx, db, ordered, []int{1, 2}, trefoil.Unpaged)), []int{2, 1, 0})
	long := "SELECT n FROM events WHERE k = 1" + strings.Repeat(" ", 1<<20)
	equal(t, must(trefoil.Select[int](ctx, db, long, trefoil.PageSize(2))), []int{0, 1, 2})

	// The server warns that two serial reads are no snapshot.
	rows := must(db.Query(ctx, "SELECT n FROM events WHERE k IN (1, 2)", trefoil.Serial))
	equal(t, len(warnings), 1)
	equal(t, rows.Warnings(), warnings)
}
