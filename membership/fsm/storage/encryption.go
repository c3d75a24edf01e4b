package storage

// FormatWithEncryption is the first cluster format in which volumes can be encrypted.
const FormatWithEncryption = 3
