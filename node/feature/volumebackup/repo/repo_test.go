package repo

import (
	"bytes"
	"errors"
	"fmt"
	"math/rand/v2"
	"strings"
	"testing"

	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
)

func TestEveryBackupOfAChainRestores(t *testing.T) {
	testproc.Tier(t, testproc.Integration)
	f := newFixture(t, 7<<20+sector, "")
	f.change(1<<20, 6<<20+sector)
	random, parent, want := rand.New(f.random), "", map[string][]byte{}
	for round := range 11 {
		if round%4 == 3 {
			f.volume.data = append(f.volume.data, make([]byte, 1<<20+sector)...)
			f.change(len(f.volume.data)-sector, sector)
		}
		for i := range round % 5 * 10 {
			n := sector << random.IntN(11)
			data := f.change(sector*random.IntN((len(f.volume.data)-n)/sector), n)
			if i%3 == 0 {
				clear(data)
			}
		}
		w := f.backUp(parent)
		if w.Parent != parent {
			t.Fatalf("backup %d is full: %s", round, w.WhyFull)
		}
		parent, want[w.ID] = w.ID, bytes.Clone(f.volume.data)
	}
	for id, data := range want {
		f.check(id, data)
	}
}

func TestOnlyChangesAreReadAndStored(t *testing.T) {
	f := newFixture(t, 16<<20, "")
	f.change(0, 2<<20)
	full := f.backUp("")
	if read := f.volume.read.Load(); read != 2<<20 {
		t.Errorf("the full backup read %d bytes of a volume with 2 MiB of data", read)
	}
	f.change(4096, 4096)
	f.change(15<<20, 4096)
	if w := f.backUp(full.ID); f.volume.read.Load() != 8192 || w.Stored < 8192 || w.Stored > 8500 {
		t.Errorf("8 KiB of changes: read %d bytes and stored %d", f.volume.read.Load(), w.Stored)
	}
}

func TestInterruptedBackupResumes(t *testing.T) {
	for name, fault := range map[string]error{"refused": errOutage, "silently lost": nil} {
		t.Run(name, func(t *testing.T) {
			f := newFixture(t, 2*partData+sector, "")
			f.change(0, len(f.volume.data))
			m, store := f.next(), f.store
			f.store = faultyStore{store, func(name string) (bool, error) {
				return strings.Contains(name, fmt.Sprintf("full-%016x", partData)), fault
			}}
			if _, err := f.try(m, ""); err == nil || errors.As(err, new(*Damage)) {
				t.Fatalf("got %v, want an error that allows another attempt", err)
			}
			if _, err := f.Manifest(t.Context(), m.ID); !errors.Is(err, ErrNotFound) {
				t.Fatalf("manifest of an incomplete backup: %v", err)
			}
			f.store = store
			_, err := f.try(m, "")
			must(t, err)
			if read := f.volume.read.Load(); read != f.progress.Size-f.progress.Resumed || fault == nil && read != partData {
				t.Errorf("the second attempt read %d bytes: %+v", read, f.progress)
			}
			f.check(m.ID, f.volume.data)
		})
	}
}

// Two replicas may report different changes, so the parts of two attempts can overlap.
func TestConcurrentAttemptsAreHarmless(t *testing.T) {
	f := newFixture(t, 10<<20, "")
	parent := f.backUp("").ID
	f.change(1<<20, 9<<20)
	w, err := f.try(f.next(), parent)
	must(t, err)
	f.volume.changes = []span{{0, 10 << 20}}
	late := &writer{Transfer: f.Transfer, manifest: &w.Manifest, source: &f.volume, base: Base{Changed: f.volume.changed},
		baseSize: 10 << 20}
	must(t, late.fill(t.Context(), []span{{0, 10 << 20}}))
	f.check(w.ID, f.volume.data)
}

func TestBackupBecomesFullWithoutItsParent(t *testing.T) {
	f := newFixture(t, 1<<20, "")
	f.change(0, 1<<20)
	parent, m := f.backUp("").ID, f.next()
	f.change(0, sector)
	_, err := f.try(m, parent)
	must(t, err)
	f.replace(manifestName(m.ID), nil) // only the incremental parts were written
	must(t, f.Remove(t.Context(), parent))
	if c, err := f.List(t.Context(), ""); err != nil || len(c) != 1 || !c[0].Incomplete {
		t.Fatalf("catalog %+v, %v", c, err)
	}
	w, err := f.try(m, parent)
	if must(t, err); w.Parent != "" || w.WhyFull == "" {
		t.Fatalf("got %+v", w)
	}
	f.check(m.ID, f.volume.data)
	for length := 1; length <= MaxChain; length++ {
		if w = f.backUp(w.ID); (w.Parent == "") != (length == MaxChain) {
			t.Fatalf("after a chain of %d: %+v", length, w)
		}
	}
}

func TestInterruptedRestoreResumes(t *testing.T) {
	f := newFixture(t, 9<<20, "")
	f.checkpointEvery = 0
	f.change(0, 9<<20)
	parent := f.backUp("").ID
	f.change(5<<20-sector, 2<<20)
	id, dst := f.backUp(parent).ID, expect(f.volume.data)
	dst.failAt = 10
	if err := f.restore(id, dst, 0); !errors.Is(err, errOutage) {
		t.Fatal(err)
	}
	must(t, f.restore(id, dst, f.progress.Checkpoint))
	if p := f.progress; !bytes.Equal(dst.durable, dst.want) || dst.writes != 11 || p.Resumed < partData || p.Done != p.Size {
		t.Fatalf("wrong data or repeated work: %d writes, %+v", dst.writes, p)
	}
	f.store = faultyStore{f.store, func(string) (bool, error) { return true, errOutage }}
	if err := f.restore(id, dst, 0); !errors.Is(err, errOutage) {
		t.Fatalf("an outage was reported as %v", err)
	}
}

func TestDamageOfEveryObjectIsNamed(t *testing.T) {
	faults := map[string]func([]byte) []byte{
		"missing":   func([]byte) []byte { return nil },
		"empty":     func(b []byte) []byte { return b[:0] },
		"truncated": func(b []byte) []byte { return b[:len(b)-1] },
		"extended":  func(b []byte) []byte { return append(b, 0) },
		"flipped":   func(b []byte) []byte { b[len(b)/2] ^= 1; return b },
	}
	for _, passphrase := range []string{"", "a passphrase"} {
		f := newFixture(t, 5<<20, passphrase)
		f.change(0, 5<<20)
		id := f.backUp("").ID
		f.change(0, 4096)
		id = f.backUp(f.backUp(id).ID).ID // the last backup has no changes
		names := append(f.objects("data/*/*"), f.objects("manifests/*")...)
		if len(names) != 7 {
			t.Fatalf("objects: %v", names)
		}
		for _, name := range names {
			for fault, apply := range faults {
				intact, dst := f.content(name), expect(f.volume.data)
				f.replace(name, apply(bytes.Clone(intact)))
				err := f.restore(id, dst, 0)
				switch d, ok := errors.AsType[*Damage](err); {
				case name == manifestName(id) && fault == "missing" && errors.Is(err, ErrNotFound):
				case !ok || !strings.HasPrefix(name, strings.TrimSuffix(d.Object, "*")):
					t.Errorf("%s %s: got %v", fault, name, err)
				}
				f.replace(name, intact)
			}
		}
		f.check(id, f.volume.data)
	}
}

func TestObjectsCannotBeSwapped(t *testing.T) {
	f := newFixture(t, 4096, "")
	f.change(0, 4096)
	id := f.backUp("").ID
	f.change(0, 4096)
	f.backUp("")
	parts := f.objects("data/*/*")
	f.replace(parts[0], f.content(parts[1]))
	if err := f.restore(id, discard{}, 0); !errors.As(err, new(*Damage)) {
		t.Fatalf("got %v", err)
	}
}

func TestEncryption(t *testing.T) {
	for _, passphrase := range []string{"", "a passphrase"} {
		f := newFixture(t, 4096, passphrase)
		secret := f.change(0, 4096)[100:132]
		f.backUp("")
		var all []byte
		for _, name := range append(f.objects("data/*/*"), f.objects("manifests/*")...) {
			all = append(all, f.content(name)...)
		}
		plain := passphrase == ""
		if bytes.Contains(all, secret) != plain || bytes.Contains(all, []byte("payroll")) != plain {
			t.Errorf("passphrase %q: wrong visibility of the data or the volume's name", passphrase)
		}
		m := f.next()
		m.Volume.Encrypted = true
		if _, err := f.try(m, ""); errors.Is(err, ErrNotEncrypted) != plain {
			t.Errorf("passphrase %q: backup of an encrypted volume: %v", passphrase, err)
		}
		if _, _, err := Init(t.Context(), f.store, "another"); err == nil || errors.Is(err, ErrPassphrase) == plain {
			t.Errorf("passphrase %q: another passphrase: %v", passphrase, err)
		}
		f.replace(headerName, []byte("damaged"))
		if a, created, err := Init(t.Context(), f.store, passphrase); err != nil || created || !bytes.Equal(a.Key, f.key) {
			t.Errorf("passphrase %q: the copy of the header was not used: %v", passphrase, err)
		}
	}
}

func TestLocationIsChecked(t *testing.T) {
	f := newFixture(t, 4096, "")
	f.backUp("")
	if _, err := Open(t.Context(), f.store, Access{UUID: "another"}); err == nil {
		t.Error("opened another repository")
	}
	for _, name := range headerNames {
		f.replace(name, nil)
	}
	if _, _, err := Init(t.Context(), f.store, ""); err == nil {
		t.Error("created a repository on top of backups")
	}
	if err := f.Remove(t.Context(), ".."); err == nil {
		t.Error("accepted an invalid ID")
	}
}

func TestListOfOneVolume(t *testing.T) {
	f := newFixture(t, 4096, "")
	id := f.backUp(f.backUp("").ID).ID
	_, err := f.try(Manifest{ID: NewID(f.clock, "another")}, "")
	must(t, err)
	for sibling, want := range map[string]int{"": 3, id: 2} {
		if c, err := f.List(t.Context(), sibling); err != nil || len(c) != want {
			t.Errorf("sibling %q: %+v, %v", sibling, c, err)
		}
	}
}

func FuzzRecords(f *testing.F) {
	f.Add(appendRecord(appendRecord(nil, record{span{1, 3}, []byte("ab")}), record{span: span{5, 900}}))
	f.Fuzz(func(t *testing.T, content []byte) {
		records, err := parseRecords(content, span{0, 1 << 40})
		var again []byte
		for _, rec := range records {
			again = appendRecord(again, rec)
		}
		if err == nil && !bytes.Equal(again, content) {
			t.Fatalf("%x was encoded again as %x", content, again)
		}
	})
}
