package storage

import (
	"cmp"
	"errors"

	"github.com/blockhouse-san/blockhouse/membership/fsm"
)

// FormatWithRename is the first cluster format in which a volume can be renamed.
const FormatWithRename = 3

// VolumeRename changes the name of a volume from From to To. LUNs, reservations and the tokens of
// hosts refer to the volume by its UUID, so they follow. The command is refused while a host or a
// service refers to the volume by its name. Repeating it has no effect. Value: Volume.
type VolumeRename struct {
	UUID string `json:"uuid"`
	From string `json:"from"`
	To   string `json:"to"`
}

// FSMKind implements fsm.Command.
func (VolumeRename) FSMKind() (fsm.ID, uint16, uint32) { return fsm.Storage, kindVolumeRename, 1 }

// Validate implements fsm.Validator.
func (c *VolumeRename) Validate() error {
	err := validName("volume", c.To)
	if bad, ok := errors.AsType[*fsm.Error](err); ok && bad.Next != "" {
		bad.Next = "run clusteradm volume rename " + c.From + " " + fsm.PlainName(c.To)
	}
	return err
}

// ProductID returns the product identification of the volume in INQUIRY data, which a rename does
// not change.
func (v *Volume) ProductID() string {
	id := v.Identity.Product + cmp.Or(v.Identity.Name, v.Name)
	return id[:min(len(id), 16)]
}

// checkRename returns an error if v cannot be renamed as c requests.
func (m *Machine) checkRename(v *Volume, c *VolumeRename) error {
	refuse := func(kind fsm.ErrKind, reason, why, next string) error {
		return &fsm.Error{Kind: kind, Reason: reason, Op: "rename volume", Object: c.From, Why: why, Next: next}
	}
	if v.Name != c.From {
		return refuse(fsm.KindConflict, "", "the volume has just been renamed to "+v.Name, "run clusteradm volume list")
	}
	if v.State != Ready {
		return refuse(fsm.KindConflict, "", "the volume is "+string(v.State), "run clusteradm volume show "+v.Name)
	}
	if m.s.VolumeByName(c.To) != nil {
		return refuse(fsm.KindExists, "", "volume "+c.To+" already exists", "run clusteradm volume show "+c.To)
	}
	if err := CheckOwnedName(c.To, v.Owner); err != nil {
		return refuse(fsm.KindInvalid, "", err.Error(), "")
	}
	if s, ok := m.members.(services); ok {
		for _, name := range []string{c.From, c.To} {
			if user := s.ServiceOfVolume(name); user != "" {
				return refuse(fsm.KindRefused, fsm.ReasonAttached,
					"service "+user+" refers to a volume by the name "+name+"; remove the service, rename the volume, "+
						"and add the service again", "run clusteradm service show "+user)
			}
		}
	}
	if v.Disk != nil && len(v.Disk.Hosts) > 0 {
		h := &v.Disk.Hosts[0]
		return refuse(fsm.KindRefused, fsm.ReasonAttached,
			"the volume is attached as a disk to "+h.Name+", which logs in and mounts it by its name", h.detachHint(v))
	}
	return nil
}

func (m *Machine) volumeRename(index uint64, c *VolumeRename) (any, error) {
	v, err := m.volume("rename volume", c.UUID)
	if err != nil {
		return nil, err
	}
	if v.Name == c.To {
		return v.Clone(), nil
	}
	if err := m.checkRename(v, c); err != nil {
		return nil, err
	}
	if v.Identity.Name = cmp.Or(v.Identity.Name, v.Name); v.Identity.Name == c.To {
		v.Identity.Name = ""
	}
	v.Name, v.Changed = c.To, index
	return v.Clone(), nil
}
