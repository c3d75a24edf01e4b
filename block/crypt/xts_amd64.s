//go:build !purego

#include "textflag.h"

// The kernels keep eight registers of data in flight, which hides the latency of the AES
// instructions. The tweaks of those registers wait in the stack frame. No branch or address depends
// on the key or the data.
//
// AX: round keys   DI: destination   SI: source   CX: remaining bytes   R8, R9: first tweak

// MIDDLE_ROUNDS runs rounds 1 to 13.
#define MIDDLE_ROUNDS(ROUND, OP) \
	ROUND(OP, 1); ROUND(OP, 2); ROUND(OP, 3); ROUND(OP, 4); ROUND(OP, 5); \
	ROUND(OP, 6); ROUND(OP, 7); ROUND(OP, 8); ROUND(OP, 9); ROUND(OP, 10); \
	ROUND(OP, 11); ROUND(OP, 12); ROUND(OP, 13)

// The AES-NI kernels need only SSE2 besides, which suits the default processors of hypervisors.
//
// X0-X7: data   X8: round key   X9: tweak   X10: carry constants   X11: scratch

// SSE_LOAD loads and masks block i, and multiplies the tweak by x. PADDQ shifts both halves. The bit
// that leaves the low half enters the high half, and the bit that leaves the high half adds 0x87.
#define SSE_LOAD(i, R) \
	MOVOU (16*i)(SI), R; \
	MOVOU X9, (16*i)(SP); \
	PXOR X9, R; \
	PSHUFD $0x5f, X9, X11; \
	PSRAL $31, X11; \
	PAND X10, X11; \
	PADDQ X9, X9; \
	PXOR X11, X9

#define SSE_ROUND(OP, r) \
	MOVOU (16*r)(AX), X8; \
	OP X8, X0; OP X8, X1; OP X8, X2; OP X8, X3; \
	OP X8, X4; OP X8, X5; OP X8, X6; OP X8, X7

#define SSE_STORE(i, R) \
	MOVOU (16*i)(SP), X11; \
	PXOR X11, R; \
	MOVOU R, (16*i)(DI)

#define SSE_KERNEL(OP, LAST) \
	MOVQ R8, X9; \
	MOVQ R9, X11; \
	PUNPCKLQDQ X11, X9; \
	MOVOU carries<>(SB), X10; \
	loop: \
	SSE_LOAD(0, X0); SSE_LOAD(1, X1); SSE_LOAD(2, X2); SSE_LOAD(3, X3); \
	SSE_LOAD(4, X4); SSE_LOAD(5, X5); SSE_LOAD(6, X6); SSE_LOAD(7, X7); \
	SSE_ROUND(PXOR, 0); \
	MIDDLE_ROUNDS(SSE_ROUND, OP); \
	SSE_ROUND(LAST, 14); \
	SSE_STORE(0, X0); SSE_STORE(1, X1); SSE_STORE(2, X2); SSE_STORE(3, X3); \
	SSE_STORE(4, X4); SSE_STORE(5, X5); SSE_STORE(6, X6); SSE_STORE(7, X7); \
	ADDQ $128, SI; \
	ADDQ $128, DI; \
	SUBQ $128, CX; \
	JA loop

// The VAES kernels have two blocks in each register.
//
// Y0-Y7: data   Y8: round key   Y9: tweaks of Y0   Y10: carry constants   Y11-Y13: scratch

// AVX_SHIFT sets OUT to both tweaks of Y9 multiplied by x^n, like tweak.shifted.
#define AVX_SHIFT(n, OUT) \
	VPSRLQ $(64-n), Y9, Y11; \
	VPSLLQ $(n), Y9, OUT; \
	VPCLMULQDQ $0x01, Y10, Y11, Y12; \
	VPSLLDQ $8, Y11, Y11; \
	VPXOR Y11, OUT, OUT; \
	VPXOR Y12, OUT, OUT

#define AVX_MASK(i, TWEAKS, R) \
	VMOVDQU TWEAKS, (32*i)(SP); \
	VPXOR (32*i)(SI), TWEAKS, R

#define AVX_LOAD(i, R) \
	AVX_SHIFT(2*i, Y13); \
	AVX_MASK(i, Y13, R)

#define AVX_ROUND(OP, r) \
	VBROADCASTI128 (16*r)(AX), Y8; \
	OP Y8, Y0, Y0; OP Y8, Y1, Y1; OP Y8, Y2, Y2; OP Y8, Y3, Y3; \
	OP Y8, Y4, Y4; OP Y8, Y5, Y5; OP Y8, Y6, Y6; OP Y8, Y7, Y7

#define AVX_STORE(i, R) \
	VPXOR (32*i)(SP), R, R; \
	VMOVDQU R, (32*i)(DI)

#define AVX_KERNEL(OP, LAST) \
	VMOVQ R8, X9; \
	VPINSRQ $1, R9, X9, X9; \
	VBROADCASTI128 carries<>(SB), Y10; \
	AVX_SHIFT(1, Y13); \
	VINSERTI128 $1, X13, Y9, Y9; \
	loop: \
	AVX_MASK(0, Y9, Y0); AVX_LOAD(1, Y1); AVX_LOAD(2, Y2); AVX_LOAD(3, Y3); \
	AVX_LOAD(4, Y4); AVX_LOAD(5, Y5); AVX_LOAD(6, Y6); AVX_LOAD(7, Y7); \
	AVX_SHIFT(16, Y9); \
	AVX_ROUND(VPXOR, 0); \
	MIDDLE_ROUNDS(AVX_ROUND, OP); \
	AVX_ROUND(LAST, 14); \
	AVX_STORE(0, Y0); AVX_STORE(1, Y1); AVX_STORE(2, Y2); AVX_STORE(3, Y3); \
	AVX_STORE(4, Y4); AVX_STORE(5, Y5); AVX_STORE(6, Y6); AVX_STORE(7, Y7); \
	ADDQ $256, SI; \
	ADDQ $256, DI; \
	SUBQ $256, CX; \
	JA loop; \
	VZEROUPPER

DATA carries<>+0(SB)/8, $0x87
DATA carries<>+8(SB)/8, $1
GLOBL carries<>(SB), RODATA|NOPTR, $16

// func encryptAESNI(keys *roundKeys, dst, src *byte, n int, lo, hi uint64)
TEXT ·encryptAESNI(SB), NOSPLIT, $128-48
	MOVQ keys+0(FP), AX
	MOVQ dst+8(FP), DI
	MOVQ src+16(FP), SI
	MOVQ n+24(FP), CX
	MOVQ lo+32(FP), R8
	MOVQ hi+40(FP), R9
	SSE_KERNEL(AESENC, AESENCLAST)
	RET

// func decryptAESNI(keys *roundKeys, dst, src *byte, n int, lo, hi uint64)
TEXT ·decryptAESNI(SB), NOSPLIT, $128-48
	MOVQ keys+0(FP), AX
	MOVQ dst+8(FP), DI
	MOVQ src+16(FP), SI
	MOVQ n+24(FP), CX
	MOVQ lo+32(FP), R8
	MOVQ hi+40(FP), R9
	SSE_KERNEL(AESDEC, AESDECLAST)
	RET

// func encryptVAES(keys *roundKeys, dst, src *byte, n int, lo, hi uint64)
TEXT ·encryptVAES(SB), NOSPLIT, $256-48
	MOVQ keys+0(FP), AX
	MOVQ dst+8(FP), DI
	MOVQ src+16(FP), SI
	MOVQ n+24(FP), CX
	MOVQ lo+32(FP), R8
	MOVQ hi+40(FP), R9
	AVX_KERNEL(VAESENC, VAESENCLAST)
	RET

// func decryptVAES(keys *roundKeys, dst, src *byte, n int, lo, hi uint64)
TEXT ·decryptVAES(SB), NOSPLIT, $256-48
	MOVQ keys+0(FP), AX
	MOVQ dst+8(FP), DI
	MOVQ src+16(FP), SI
	MOVQ n+24(FP), CX
	MOVQ lo+32(FP), R8
	MOVQ hi+40(FP), R9
	AVX_KERNEL(VAESDEC, VAESDECLAST)
	RET

// func subWord(w uint32) uint32
TEXT ·subWord(SB), NOSPLIT, $0-12
	MOVL w+0(FP), AX
	MOVQ AX, X0
	PSHUFD $0, X0, X0
	AESKEYGENASSIST $0, X0, X0
	MOVQ X0, AX
	MOVL AX, ret+8(FP)
	RET

// func invMixColumns(key *[4]uint32)
TEXT ·invMixColumns(SB), NOSPLIT, $0-8
	MOVQ key+0(FP), AX
	MOVOU (AX), X0
	AESIMC X0, X0
	MOVOU X0, (AX)
	RET

// func extendedFeatures() uint32
TEXT ·extendedFeatures(SB), NOSPLIT, $0-4
	MOVL $7, AX
	XORL CX, CX
	CPUID
	MOVL CX, ret+0(FP)
	RET
