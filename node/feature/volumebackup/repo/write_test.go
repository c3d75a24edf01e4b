package repo

import "testing"

func TestChainWithALostPartIsNotExtended(t *testing.T) {
	for fault, content := range map[string][]byte{"missing": nil, "truncated": {1}} {
		t.Run(fault, func(t *testing.T) {
			f := newFixture(t, 1<<20, "")
			f.change(0, 1<<20)
			full := f.backUp("").ID
			parent := f.backUp(full).ID
			f.replace(f.objects(partDir(full) + "/*")[0], content)
			f.change(0, sector)
			w := f.backUp(parent)
			f.check(w.ID, f.volume.data)
			if w.BaseDamage == nil || w.BaseDamage.Backup != full || w.WhyFull == "" {
				t.Errorf("the result does not name the damage of %s: %+v", full, w)
			}
		})
	}
}
