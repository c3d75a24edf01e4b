package nashost

import (
	"bytes"
	"errors"
	"os"
	"regexp"
)

const (
	// LogFile is the entry of an Instance that has the output of the file server and its daemons.
	LogFile = "log"
	// logOffsetFile has the length of the part of LogFile that NewFailedLogins has searched.
	logOffsetFile = "logoffset.json"
)

// FailedLogin is an SMB login that Samba has refused, or has turned into a guest's.
type FailedLogin struct {
	// User is the beginning of the name that the client has sent, with the escapes of JSON.
	User string
	// Client is the client's IP address.
	Client string
	// Reason is Samba's status, such as NT_STATUS_WRONG_PASSWORD.
	Reason string
}

// auditRecord matches the records of Samba's log class auth_json_audit. They are not decoded as JSON,
// because Samba breaks the line of a record that a long user name has made too long.
var auditRecord = regexp.MustCompile(`(?m)^ *\{"timestamp": "[^"]*", "type": "Authentication", .*?"status": "(\w+)", ` +
	`.*?"remoteAddress": "ipv4:([\d.]+):(?:.*?"clientAccount": "((?:[^"\\\n]|\\.){0,64}))?`)

// NewFailedLogins returns the failed logins that Samba has logged since the last call.
func (in Instance) NewFailedLogins() (out []FailedLogin, err error) {
	text, err := os.ReadFile(in.Path(LogFile))
	if errors.Is(err, os.ErrNotExist) {
		return nil, nil
	} else if err != nil {
		return nil, err
	}
	text = text[:bytes.LastIndexByte(text, '\n')+1]
	var offset uint
	if in.Read(logOffsetFile, &offset) != nil || offset > uint(len(text)) { // the server empties a long log
		offset = 0
	}
	for _, m := range auditRecord.FindAllSubmatch(text[offset:], -1) {
		out = append(out, FailedLogin{Reason: string(m[1]), Client: string(m[2]), User: string(m[3])})
	}
	return out, in.Write(logOffsetFile, len(text))
}
