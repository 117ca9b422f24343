CREATE TABLE customers (id integer PRIMARY KEY, token text NOT NULL UNIQUE);
CREATE TABLE seats (id integer PRIMARY KEY, owner_id integer);
CREATE TABLE orders (id serial PRIMARY KEY, seat_id integer NOT NULL, customer_id integer NOT NULL);
CREATE TABLE ticketing_marks (key text COLLATE "C" PRIMARY KEY, token bigint NOT NULL);
