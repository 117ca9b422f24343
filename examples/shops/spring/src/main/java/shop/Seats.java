package shop;

import org.springframework.data.jpa.repository.JpaRepository;

interface Seats extends JpaRepository<Seat, Integer> {}
