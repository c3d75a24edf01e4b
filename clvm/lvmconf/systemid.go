package lvmconf

import (
	"crypto/hmac"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"path/filepath"
	"strings"

	"github.com/blockhouse-san/blockhouse/clvm/text"
	"github.com/blockhouse-san/blockhouse/internal/files/textfile"
)

// ErrSystemID reports text from which lvm2 derives no system ID.
var ErrSystemID = errors.New("invalid system ID")

// CleanSystemID returns the system ID that lvm2 derives from s. It drops the characters that an ID
// cannot contain.
func CleanSystemID(s string) (string, error) {
	const punctuation, longest = "._-+", 127
	id := strings.TrimLeft(strings.Map(func(c rune) rune {
		if 'a' <= c && c <= 'z' || 'A' <= c && c <= 'Z' || '0' <= c && c <= '9' || strings.ContainsRune(punctuation, c) {
			return c
		}
		return -1
	}, s), punctuation)
	if id == "" || strings.HasPrefix(id, "localhost") {
		return "", fmt.Errorf("%w %.40q: it must contain a letter or a digit, and must not begin with localhost",
			ErrSystemID, s)
	}
	return id[:min(len(id), longest)], nil
}

// SystemIDSource returns the text from which global/system_id_source takes this host's system ID.
// CleanSystemID converts that text. If the source is "none", the text is empty and there is no
// error.
func SystemIDSource(conf text.Section, hostname string) (id string, err error) {
	machineID := filepath.Join(conf.Str("global/etc", "/etc"), "machine-id")
	source := conf.Str("global/system_id_source", "none")
	switch strings.ToLower(source) {
	case "none", "":
		return "", nil
	case "uname":
		id = hostname
	case "lvmlocal":
		id = conf.Str("local/system_id", "")
	case "machineid", "machine-id":
		id, err = firstLine(machineID)
	case "appmachineid":
		if id, err = firstLine(machineID); err == nil {
			id, err = appMachineID(id)
		}
	case "file":
		id, err = firstLine(conf.Str("global/system_id_file", ""))
	}
	if err == nil && id == "" {
		err = errors.New("the source provides no ID")
	}
	if err != nil {
		return "", fmt.Errorf("lvm.conf: global/system_id_source = %q: %w", source, err)
	}
	return id, nil
}

// firstLine returns the first line of a file that is neither empty nor a comment.
func firstLine(path string) (string, error) {
	decoded, err := textfile.ReadText(path, 64<<10)
	if err != nil {
		return "", err
	}
	for line := range strings.Lines(decoded) {
		line, _, _ = strings.Cut(line, "#")
		if line = strings.TrimSpace(line); line != "" {
			return line, nil
		}
	}
	return "", nil
}

// lvm2AppID identifies lvm2 to sd_id128_get_machine_app_specific(3).
const lvm2AppID = "\xf6\x44\x06\x83\x2c\x21\x40\xe8\xac\x54\x22\xd1\x08\x9a\xae\x03"

// appMachineID returns the version 4 UUID that systemd derives for lvm2 from a machine ID.
func appMachineID(machineID string) (string, error) {
	key, err := hex.DecodeString(machineID)
	if err != nil || len(key) != 16 {
		return "", fmt.Errorf("the machine ID %.40q does not have 32 hexadecimal digits", machineID)
	}
	mac := hmac.New(sha256.New, key)
	mac.Write([]byte(lvm2AppID))
	id := mac.Sum(nil)[:16]
	id[6], id[8] = id[6]&0x0f|0x40, id[8]&0x3f|0x80
	return hex.EncodeToString(id), nil
}
