package lockd

import (
	"bufio"
	"bytes"
	"errors"
	"fmt"
	"strconv"
	"strings"
)

// messageEnd terminates a message. A message of LVM2's daemon protocol consists of "key = value"
// lines in the syntax of lvm.conf, followed by a line "##".
const messageEnd = "\n##\n"

// maxMessage is the maximum size of a message, in bytes.
const maxMessage = 1 << 20

var errTooLong = errors.New("message is too long or has no end marker")

// message holds the unquoted values of a request or a response.
type message map[string]string

// read reads the next message from r.
func read(r *bufio.Reader) (message, error) {
	var b []byte
	for {
		line, err := r.ReadSlice('\n')
		if err != nil && !errors.Is(err, bufio.ErrBufferFull) {
			return nil, err
		}
		b = append(b, line...)
		if bytes.HasSuffix(b, []byte(messageEnd)) {
			return parse(string(b[:len(b)-len(messageEnd)]))
		}
		if len(b) > maxMessage {
			return nil, errTooLong
		}
	}
}

// parse parses the lines of a message. Spaces around "=" are optional.
func parse(text string) (message, error) {
	m := message{}
	for line := range strings.Lines(text) {
		line = strings.TrimSpace(line)
		if line == "" {
			continue
		}
		key, value, ok := strings.Cut(line, "=")
		if !ok {
			return nil, fmt.Errorf("invalid message line %q: expected \"key = value\"", line)
		}
		value = strings.TrimSpace(value)
		if strings.HasPrefix(value, `"`) {
			if len(value) < 2 || !strings.HasSuffix(value, `"`) {
				return nil, fmt.Errorf("invalid message line %q: the closing quotation mark is missing", line)
			}
			value = unescape.Replace(value[1 : len(value)-1])
		}
		m[strings.TrimSpace(key)] = value
	}
	return m, nil
}

// LVM2 escapes quotes and backslashes with a backslash.
var (
	unescape = strings.NewReplacer(`\\`, `\`, `\"`, `"`)
	escape   = strings.NewReplacer(`\`, `\\`, `"`, `\"`)
)

// text returns the value of key, or "" if the value is missing or "none".
func (m message) text(key string) string {
	if v := m[key]; v != "none" {
		return v
	}
	return ""
}

// number returns the value of key as an integer, or 0 if it is not a number.
func (m message) number(key string) int64 {
	n, _ := strconv.ParseInt(m[key], 10, 64)
	return n
}

// has reports whether the field "opts" contains option.
func (m message) has(option string) bool { return strings.Contains(m["opts"], option) }

// field is one line of a message.
type field struct {
	key   string
	value any // a string or an int
}

// encode encodes fields as a message.
func encode(fields ...field) []byte {
	var b bytes.Buffer
	for _, f := range fields {
		switch v := f.value.(type) {
		case string:
			fmt.Fprintf(&b, "%s = \"%s\"\n", f.key, escape.Replace(v))
		default:
			fmt.Fprintf(&b, "%s = %d\n", f.key, v)
		}
	}
	b.WriteString(messageEnd)
	return b.Bytes()
}
