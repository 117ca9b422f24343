package wire

import (
	"strings"
	"testing"
)

func TestAnExplanationNeedsFiveFieldsAndAShortNumber(t *testing.T) {
	decode := func(text string) (Reply, int, error) {
		return Decode([]byte("Z\x00\x00\x00\x00\x00\x00\x00\n" + text + "\n"))
	}
	want := Explanation{Cause: Paused, Key: "k", Number: 1500, Who: "anna", Reason: "incident"}
	if r, _, err := decode("paused\rk\r1500\ranna\rincident\rmore"); err != nil || r.ID != 10 || *r.Explanation != want {
		t.Errorf("got %+v, %v", r, err)
	}
	for _, text := range []string{
		"pool\rk\r1\r", "pool\rk\r\r\r", "pool\rk\r+1\r\r", "pool\rk\r1\r\xff\r", "pool\rk\r1234567890123456789\r\r",
		"pool\rk\r1\r\r" + strings.Repeat("x", MaxExplanationBytes),
	} {
		if _, _, err := decode(text); err == nil {
			t.Errorf("%.40q was accepted", text)
		}
	}
}
