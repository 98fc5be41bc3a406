-- A production schema, which the fixtures apply to a single node.
CREATE KEYSPACE app WITH replication = {'class': 'NetworkTopologyStrategy', 'east': 3};
CREATE TYPE app.point (x int, y int);
CREATE TABLE app.items (k uuid, n int, userName text, count int, PRIMARY KEY (k, n));
CREATE TABLE app.kinds (
    k uuid PRIMARY KEY, at timestamp, day date, clock time, span duration, price decimal, ratio float, host inet,
    number int, words list<text>, groups set<frozen<set<int>>>, zeros map<double, int>, place frozen<point>,
    moments map<timestamp, int>
);
CREATE TYPE app.stop (zipCode text, at frozen<point>);
CREATE TABLE app.trips (
    k uuid PRIMARY KEY, start stop, stops list<frozen<stop>>, seen set<frozen<point>>, named map<text, frozen<stop>>
);
