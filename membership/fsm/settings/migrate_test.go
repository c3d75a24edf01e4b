package settings

import "testing"

type lowest uint32

func (l lowest) LowestFormat() (string, uint32) { return "n3", uint32(l) }

func TestMigrate(t *testing.T) {
	m := New(lowest(1))
	for index := range uint64(2) { // a repetition changes nothing
		if _, err := m.Apply(7+index, &Migrate{}); err != nil {
			t.Fatal(err)
		}
		v, _ := m.Get(MigrationKey)
		if m.Format() != 4 || m.RequiredFormat() != 5 || v != (Value{Value: `{"from":1}`, Version: 1, Changed: 7}) {
			t.Errorf("the format is %d, nodes need %d, and the record is %+v", m.Format(), m.RequiredFormat(), v)
		}
	}
	if _, err := m.Apply(9, &Activate{Format: 5}); err == nil {
		t.Error("format 5 is activated although a member has not reported it")
	}
}

func TestMigrateLeavesALaterFormatAlone(t *testing.T) {
	for _, format := range []uint32{4, 5} {
		m := New(lowest(5))
		for i, c := range []any{&Activate{Format: format}, &Migrate{}} {
			if _, err := m.Apply(uint64(i+1), c); err != nil {
				t.Fatal(err)
			}
		}
		if m.Format() != format || m.RequiredFormat() != format {
			t.Errorf("format %d has become %d, and nodes need %d", format, m.Format(), m.RequiredFormat())
		}
	}
}
