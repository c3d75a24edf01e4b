package api

import (
	"bufio"
	"io"
	"strings"
)

// newLineReader returns a function that returns the next line of r without its line ending.
func newLineReader(r io.Reader) func() (string, error) {
	br := bufio.NewReader(r)
	return func() (string, error) {
		s, err := br.ReadString('\n')
		return strings.TrimRight(s, "\r\n"), err
	}
}
