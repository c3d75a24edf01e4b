package fencing

import (
	"maps"
	"slices"

	"github.com/blockhouse-san/blockhouse/fence/agent"
	"github.com/blockhouse-san/blockhouse/internal/text/redact"
	"github.com/blockhouse-san/blockhouse/membership/fsm/fencing"
)

// Release 0.2.0 recognized a secret option only by its name. The devices and methods that it stored
// can therefore have a password inside a value, such as a URL. Releases up to 0.4.0 also
// recognized fewer names. This file keeps those secrets out of the output.

// MaskPasswords returns a copy of options in which the passwords inside the values are masked.
func MaskPasswords(options map[string]string) map[string]string {
	out := maps.Clone(options)
	for k, v := range options {
		out[k] = masked(k, v)
	}
	return out
}

// masked returns the value of an option without its secrets.
func masked(name, value string) string {
	if agent.Secret(name) {
		return redact.Mask
	}
	return redact.Text(value)
}

// SplitSecrets returns the device without the options that contain a password, and these options
// together with sealed, which has the opened secrets of the device.
func SplitSecrets(d fencing.Device, sealed map[string]string) (_ fencing.Device, secret map[string]string) {
	secret, d.Params = map[string]string{}, maps.Clone(d.Params)
	maps.Copy(secret, sealed)
	for k, v := range d.Params {
		if agent.Sensitive(k, v) {
			secret[k] = v
			delete(d.Params, k)
		}
	}
	return d, secret
}

// KeepPasswords returns the new use u with the stored value of each option that old already has for
// that device and plug, and that u repeats in cleartext or masked. It also returns the names of all
// other secret options of u. The caller must refuse those, because a method is not sealed.
func KeepPasswords(u fencing.Use, old fencing.Ways) (_ fencing.Use, refused []string) {
	var before []fencing.Use
	for _, w := range old.Ways {
		before = append(before, w.Uses...)
	}
	u.Params = maps.Clone(u.Params)
	for _, k := range slices.Sorted(maps.Keys(u.Params)) {
		v := u.Params[k]
		if !agent.Sensitive(k, v) {
			continue
		}
		i := slices.IndexFunc(before, func(b fencing.Use) bool {
			was, had := b.Params[k]
			return had && b.Device == u.Device && b.Plug == u.Plug && (v == was || v == masked(k, was))
		})
		if i < 0 {
			refused = append(refused, k)
		} else {
			u.Params[k] = before[i].Params[k]
		}
	}
	return u, refused
}
