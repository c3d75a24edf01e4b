package plan

import "testing"

// web must run with db, and only n2 may run web. The return of n1 must not stop web permanently.
func TestAFailbackStrandsNoFollower(t *testing.T) {
	t.Parallel()
	st, left := Settled(threeVoters(nodes("n1", "n2", "n3"), "n1 n2",
		one("db", database(true), on("n2")), one("web", with("db"), only("n2"), on("n2"))))
	if st.Services["web"].Owner == nil {
		t.Errorf("web runs nowhere: %s", left.Waits["web"].Why)
	}
}
