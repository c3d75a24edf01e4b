// A certificate request for a key that the browser generates, so that no node ever sees the key.

/** KeyRequest is a private key and its certificate request, both as PEM. */
export interface KeyRequest {
  key: string;
  csr: string;
}

/** der returns a DER element of up to 65,535 bytes. */
function der(tag: number, ...parts: ArrayLike<number>[]): number[] {
  const body = parts.flatMap((p) => Array.from(p));
  const n = body.length;
  return [tag, ...(n < 0x80 ? [n] : n < 0x100 ? [0x81, n] : [0x82, n >> 8, n & 0xff]), ...body];
}

/** integer returns the DER element for an unsigned big-endian number. */
function integer(bytes: Uint8Array): number[] {
  let start = 0;
  while (start < bytes.length - 1 && bytes[start] === 0) start++;
  return der(0x02, bytes[start] >= 0x80 ? [0] : [], bytes.subarray(start));
}

function pem(type: string, bytes: ArrayLike<number>): string {
  const base64 = btoa(String.fromCharCode(...Array.from(bytes)));
  return `-----BEGIN ${type}-----\n${base64.replace(/.{1,64}/g, "$&\n")}-----END ${type}-----\n`;
}

const sequence = 0x30;
const ecdsaWithSHA256 = der(sequence, der(0x06, [0x2a, 0x86, 0x48, 0xce, 0x3d, 0x04, 0x03, 0x02]));

/** newKeyRequest generates a P-256 key and a PKCS #10 request (RFC 2986). The cluster sets the subject. */
export async function newKeyRequest(): Promise<KeyRequest> {
  const pair = await crypto.subtle.generateKey({ name: "ECDSA", namedCurve: "P-256" }, true, ["sign"]);
  const publicKey = new Uint8Array(await crypto.subtle.exportKey("spki", pair.publicKey));
  const info = der(sequence, der(0x02, [0]), der(sequence), publicKey, der(0xa0));
  const raw = new Uint8Array(
    await crypto.subtle.sign({ name: "ECDSA", hash: "SHA-256" }, pair.privateKey, new Uint8Array(info)),
  );
  const signature = der(sequence, integer(raw.subarray(0, 32)), integer(raw.subarray(32)));
  return {
    key: pem("PRIVATE KEY", new Uint8Array(await crypto.subtle.exportKey("pkcs8", pair.privateKey))),
    csr: pem("CERTIFICATE REQUEST", der(sequence, info, ecdsaWithSHA256, der(0x03, [0], signature))),
  };
}
