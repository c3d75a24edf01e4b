package sparse

import (
	"reflect"
	"slices"
	"testing"
)

func TestRuns(t *testing.T) {
	p := []byte{0, 0, 0, 0, 0, 1, 7, 7, 0}
	want := []Run{{0, p[:4], true}, {4, p[4:8], false}, {8, p[8:], true}}
	if got := slices.Collect(Runs(p, 2)); !reflect.DeepEqual(got, want) {
		t.Errorf("got %v, want %v", got, want)
	}
}
