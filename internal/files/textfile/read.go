package textfile

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
)

// Limits that most callers use. docs/manual/clusteradm.md lists them.
const (
	MaxConfig = 4 << 20  // MaxConfig limits a configuration file.
	MaxSecret = 64 << 10 // MaxSecret limits a secret, a passphrase, a token or the answer to a question.
)

// ReadFile returns the content of a file of at most limit bytes. It refuses a larger regular file,
// a block device and a directory without reading from them. A pipe or a character device has no
// size, so ReadFile reads it until it ends or exceeds the limit.
//
// Every error is an *fs.PathError, so its message includes the path.
func ReadFile(path string, limit int64) ([]byte, error) {
	f, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	return ReadAll(f, path, limit)
}

// ReadText is ReadFile followed by Decode. Every error names the path.
func ReadText(path string, limit int64) (string, error) {
	b, err := ReadFile(path, limit)
	if err != nil {
		return "", err
	}
	text, err := Decode(b)
	if err != nil {
		return "", fmt.Errorf("%s: %w", path, err)
	}
	return text, nil
}

// ReadAll is ReadFile for input that is already open, such as the standard input. The name
// identifies the input in errors.
func ReadAll(r io.Reader, name string, limit int64) ([]byte, error) {
	refuse := func(err error) ([]byte, error) { return nil, &fs.PathError{Op: "read", Path: name, Err: err} }
	if f, ok := r.(interface{ Stat() (fs.FileInfo, error) }); ok {
		info, err := f.Stat()
		switch {
		case err != nil:
			return nil, err
		case info.IsDir():
			return refuse(errDirectory)
		case info.Mode().Type() == fs.ModeDevice:
			return refuse(errBlockDevice)
		case info.Mode().IsRegular() && info.Size() > limit:
			return refuse(&TooLargeError{Size: info.Size(), Limit: limit})
		}
	}
	b, err := io.ReadAll(io.LimitReader(r, limit+1))
	if err != nil {
		if pe := (*fs.PathError)(nil); errors.As(err, &pe) {
			err = pe.Err
		}
		return refuse(err)
	}
	if int64(len(b)) > limit {
		return refuse(&TooLargeError{Limit: limit})
	}
	return b, nil
}

var (
	errDirectory   = errors.New("it is a directory, not a file")
	errBlockDevice = errors.New("it is a block device, not a file")
)

// TooLargeError reports input that exceeds the limit given to ReadFile or ReadAll.
type TooLargeError struct {
	Size  int64 // Size is the size in bytes, or 0 if it is unknown, as for a pipe.
	Limit int64 // Limit is the largest size that is accepted, in bytes.
}

// Error returns the size and the limit. The enclosing *fs.PathError adds the path.
func (e *TooLargeError) Error() string {
	const hint = "check that this is the file you meant"
	if e.Size == 0 {
		return fmt.Sprintf("the input is larger than the limit of %s; %s", sizeText(e.Limit), hint)
	}
	return fmt.Sprintf("the file is too large: its size is %s and the limit is %s; %s",
		sizeText(e.Size), sizeText(e.Limit), hint)
}

// sizeText formats a size exactly: in the largest unit that divides it, or else in bytes.
func sizeText(n int64) string {
	unit := "bytes"
	for _, larger := range []string{"KiB", "MiB", "GiB", "TiB"} {
		if n == 0 || n%1024 != 0 {
			break
		}
		n, unit = n/1024, larger
	}
	return fmt.Sprintf("%d %s", n, unit)
}
