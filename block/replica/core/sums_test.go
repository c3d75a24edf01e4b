package core

import "testing"

// Blocks with the same crc32c are distinguished if both replicas send hashes. A replica of an older
// version sends none and is compared by crc32c alone.
func TestDigests(t *testing.T) {
	const n = 2*SumSize + 512
	crcs := []uint32{1, 2, 3}
	a := digests(append(crcs[:3:3], 0, 7, 0, 8, 1, 0), n)
	b := digests(append(crcs[:3:3], 0, 7, 0, 9, 2, 0), n)
	old := digests(crcs, n)
	if len(a) != 3 || len(old) != 3 || digests(crcs[:2], n) != nil {
		t.Fatalf("3 units: %v, %v", a, old)
	}
	if got := differing(0, n, a, b); len(got) != 1 || got[0] != (Range{SumSize, SumSize + 512}) {
		t.Errorf("the last two differ: %v", got)
	}
	if got := differing(0, n, a, old); len(got) != 0 {
		t.Errorf("with an older replica nothing differs: %v", got)
	}
	if got := differing(0, n, a, nil); len(got) != 1 || got[0] != (Range{0, n}) {
		t.Errorf("a replica that cannot be read differs everywhere: %v", got)
	}
}
