-- The rows that Cassandra holds when the files in this folder are written. `expected/` has the same rows as JSON.
INSERT INTO moved.scalars (id, tiny, small, big, huge, price, ratio, exact, ok, plain, raw, host, token_id, event,
    day, clock, seen)
VALUES (1, -128, 32767, 9007199254740993, -170141183460469231731687303715884105729, 12.50, 0.1, 0.30000000000000004,
    true, 'fig', 0x00ff, '10.0.0.1', 123e4567-e89b-42d3-a456-426614174000, 0190c000-0000-1000-8000-000000000000,
    '2021-06-07', '08:09:10.123456789', '2021-06-07 08:09:10.123+0000');
INSERT INTO moved.scalars (id, price, ratio, exact, ok, raw, host, day, clock, seen)
VALUES (2, 1.5E+30, NaN, -Infinity, false, 0x, '2001:db8::1', '1969-12-31', '00:00:00', -1);
INSERT INTO moved.scalars (id, price, ratio, exact, day, seen)
VALUES (3, 1E-9, 3.4028235e38, 1e-300, '0001-01-01', -30641760000000);
INSERT INTO moved.scalars (id, seen) VALUES (4, 1080000000001);
INSERT INTO moved.scalars (id) VALUES (5);

INSERT INTO moved.notes (id, note, words) VALUES (1, 'plain', ['plain', 'x']);
INSERT INTO moved.notes (id, note, words) VALUES (2, 'say "hi"', ['say "hi"', 'x']);
INSERT INTO moved.notes (id, note, words) VALUES (3, 'C:\temp\new', ['C:\temp\new', 'x']);
INSERT INTO moved.notes (id, note, words) VALUES (4, blobAsText(0x74776f0a6c696e6573), [blobAsText(0x74776f0a6c696e6573), 'x']);
INSERT INTO moved.notes (id, note, words) VALUES (5, 'a,b', ['a,b', 'x']);
INSERT INTO moved.notes (id, note, words) VALUES (6, 'it''s', ['it''s', 'x']);
INSERT INTO moved.notes (id, note, words) VALUES (7, ' padded ', [' padded ', 'x']);
INSERT INTO moved.notes (id, note, words) VALUES (8, blobAsText(0x7461620968657265), [blobAsText(0x7461620968657265), 'x']);
INSERT INTO moved.notes (id, note, words) VALUES (9, '\\server\share\', ['\\server\share\', 'x']);
INSERT INTO moved.notes (id, note, words) VALUES (10, '"', ['"', 'x']);
INSERT INTO moved.notes (id, note, words) VALUES (11, 'a,"b",\n', ['a,"b",\n', 'x']);
INSERT INTO moved.notes (id, note, words) VALUES (12, 'é 日本 🦀', ['é 日本 🦀', 'x']);
INSERT INTO moved.notes (id, note, words) VALUES (13, blobAsText(0x1b5b33316d207f20c29b20c2a0), [blobAsText(0x1b5b33316d207f20c29b20c2a0), 'x']);
INSERT INTO moved.notes (id, note, words) VALUES (14, '=1+1', ['=1+1', 'x']);
INSERT INTO moved.notes (id, note, words) VALUES (15, '', ['', 'x']);
INSERT INTO moved.notes (id, note, words) VALUES (16, '[x]: {y}, (z)', ['[x]: {y}, (z)', 'x']);
INSERT INTO moved.notes (id, note, words) VALUES (17, 'NULL?', ['NULL?', 'x']);
INSERT INTO moved.notes (id) VALUES (18);

INSERT INTO moved.nested (id, at, owner, nums, score, pair, home, visits, stamps, hosts, flags, blobs, deep, point)
VALUES (1, 1, 'me', {2, -1}, {'a: b': 0.30000000000000004, 'it''s': -2}, (1, 'fig, (ripe)'), {street: 'Elm', zip: 1},
    {'08:09:10.5': '2021-06-07'}, ['2021-06-07 08:09:10.123+0000'], {'::1', '10.0.0.1'}, [true, false], [0x00ff, 0x],
    {'k': [{street: '}', zip: 2}], 'none': []}, [1.5, -0.25]);
INSERT INTO moved.nested (id, at, home) VALUES (1, 2, {zip: 7});
INSERT INTO moved.nested (id, at, home) VALUES (2, 1, {street: 'Oak'});

INSERT INTO moved.spans (id, span) VALUES (1, 1y2mo3d4h5m6s7ms8us9ns);
INSERT INTO moved.spans (id, span) VALUES (2, -12d);

UPDATE moved.hits SET views = views + 3, bytes = bytes - 9007199254740993 WHERE page = '/';
UPDATE moved.hits SET views = views + 0, bytes = bytes + 1 WHERE page = '/new';
