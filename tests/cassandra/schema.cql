-- Applied to both Cassandra and Trefoil, after each has created the keyspace `moved`.
CREATE TYPE moved.place (street text, zip int);

CREATE TABLE moved.scalars (
    id int PRIMARY KEY,
    tiny tinyint, small smallint, big bigint, huge varint, price decimal, ratio float, exact double,
    ok boolean, plain ascii, raw blob, host inet, token_id uuid, event timeuuid,
    day date, clock time, seen timestamp
);

CREATE TABLE moved.notes (id int PRIMARY KEY, note text, words list<text>);

CREATE TABLE moved.nested (
    id int, at int,
    owner text STATIC,
    nums set<int>, score map<text, double>, pair tuple<int, text>, home frozen<place>,
    visits map<time, date>, stamps list<timestamp>, hosts set<inet>, flags list<boolean>, blobs list<blob>,
    deep map<text, frozen<list<frozen<place>>>>, point vector<float, 2>,
    PRIMARY KEY (id, at)
);

CREATE TABLE moved.spans (id int PRIMARY KEY, span duration);

CREATE TABLE moved.hits (page text PRIMARY KEY, views counter, bytes counter);
