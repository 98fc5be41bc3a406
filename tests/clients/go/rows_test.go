// Rows in an application: structs that outlive a change of their table, and JSON.

package main

import (
	"encoding/json"
	"testing"

	"trefoil.example/trefoil.git/client/go/trefoil"
)

func TestAStructSurvivesANewColumn(t *testing.T) {
	type item struct {
		K, N int
		Name string
	}
	ctx := t.Context()
	db := cluster.Connect(t)
	skip := trefoil.SkipUnknownColumns(true)

	must(db.Exec(ctx, "CREATE TABLE app.items (k int, n int, name text, PRIMARY KEY (k, n))"))
	items := []item{{1, 1, "a"}, {1, 2, "b"}, {1, 3, "c"}}
	for _, i := range items {
		must(db.Exec(ctx, "INSERT INTO app.items (k, n, name) VALUES (?, ?, ?)", i.K, i.N, i.Name))
	}
	all := "SELECT * FROM app.items WHERE k = 1"
	equal(t, must(trefoil.Select[item](ctx, db, all)), items)

	// The new column arrives between two pages, and sorts before name.
	var found []item
	for row, err := range trefoil.Iter[item](ctx, db, all, skip, trefoil.PageSize(1)) {
		found = append(found, must(row, err))
		must(db.Exec(ctx, "ALTER TABLE app.items ADD IF NOT EXISTS color text"))
	}
	equal(t, found, items)

	must(db.Exec(ctx, "UPDATE app.items SET color = 'red' WHERE k = 1 AND n = 1"))
	equal(t, must(trefoil.Select[item](ctx, db, all, skip)), items)
	equal(t, must(trefoil.Get[*item](ctx, db, all, skip)), &items[0])
	failWith(t, errorOf(trefoil.Get[item](ctx, db, all)), "SkipUnknownColumns")
	failWith(t, errorOf(trefoil.Get[item](ctx, db, all, trefoil.SkipUnknownColumns(false))), "column color")
	failWith(t, errorOf(trefoil.Get[item](ctx, db, "SELECT count(*) FROM app.items", skip)), "no exported field")
}

func TestDecimalsAndDatesAsJSON(t *testing.T) {
	type invoice struct {
		ID     int                  `json:"id"`
		Due    trefoil.JSONDate     `json:"due"`
		Rebate *trefoil.JSONDecimal `json:"rebate"`
		Tax    json.Number          `json:"tax"`
		Total  trefoil.JSONDecimal  `json:"total"`

		Paid map[trefoil.JSONDate]trefoil.JSONDecimal `json:"paid"`
	}
	ctx := t.Context()
	db := cluster.Connect(t)
	must(db.Exec(ctx, `CREATE TABLE app.invoices (
		id int PRIMARY KEY, due date, rebate decimal, tax decimal, total decimal, paid map<date, decimal>)`))

	var in invoice
	body := `{"id":1,"due":"2024-02-29","rebate":null,"tax":0.10,"total":"12.50","paid":{"2024-03-01":"2.00"}}`
	equal(t, json.Unmarshal([]byte(body), &in), nil)
	insert := "INSERT INTO app.invoices (id, due, rebate, tax, total, paid) VALUES (?, ?, ?, ?, ?, ?)"
	must(db.Exec(ctx, insert, in.ID, in.Due, in.Rebate, in.Tax, in.Total, in.Paid))

	asJSON := func(value any) string { return string(must(json.Marshal(value))) }
	equal(t, asJSON(must(trefoil.Get[invoice](ctx, db, "SELECT * FROM app.invoices"))), body)
	equal(t, asJSON(must(trefoil.Get[trefoil.JSONDate](ctx, db, "SELECT due FROM app.invoices"))), `"2024-02-29"`)

	rows := must(trefoil.Select[map[string]any](ctx, db, "SELECT due, paid, total FROM app.invoices"))
	equal(t, asJSON(trefoil.ForJSON(rows)), `[{"due":"2024-02-29","paid":{"2024-03-01":"2.00"},"total":"12.50"}]`)
}
