-- Orders have no unique seat, so that only the lock prevents a second sale. Add that constraint in a real shop.
CREATE TABLE customers (id int PRIMARY KEY, token varchar(255) COLLATE utf8mb4_bin NOT NULL UNIQUE);
CREATE TABLE seats (id int PRIMARY KEY, owner_id int, FOREIGN KEY (owner_id) REFERENCES customers (id));
CREATE TABLE orders (
    id bigint AUTO_INCREMENT PRIMARY KEY,
    seat_id int NOT NULL,
    customer_id int NOT NULL,
    FOREIGN KEY (seat_id) REFERENCES seats (id),
    FOREIGN KEY (customer_id) REFERENCES customers (id)
);
CREATE TABLE IF NOT EXISTS ticketing_marks (`key` VARBINARY(255) PRIMARY KEY, token BIGINT NOT NULL) ENGINE=InnoDB;
