/* BLAKE3 of several inputs side by side: vector i holds word i of every input, one input in each lane.
 *
 * This is written in the vector extensions of GCC and Clang. blake3.h includes it once for each instruction set,
 * after it has defined:
 *   B3_WIDTH    the number of 32-bit lanes in a register: 4, 8 or 16
 *   B3_TARGET   the attribute that enables the instruction set
 * The entry point is b3_lanes4, b3_lanes8 or b3_lanes16.
 */

#define B3_WORDS B3_SUFFIXED(b3_words, B3_WIDTH)
#define B3_BYTES B3_SUFFIXED(b3_bytes, B3_WIDTH)
#define B3_ROTATE B3_SUFFIXED(b3_rotate, B3_WIDTH)
#define B3_TRANSPOSE_QUADS B3_SUFFIXED(b3_transpose_quads, B3_WIDTH)
#define B3_TRANSPOSE B3_SUFFIXED(b3_transpose, B3_WIDTH)

typedef uint32_t B3_WORDS __attribute__((vector_size(4 * B3_WIDTH)));
typedef uint8_t B3_BYTES __attribute__((vector_size(4 * B3_WIDTH)));

#ifndef B3_SHUFFLE
/* Lane i of the result is element index(i, argument) of the concatenation of x and y. */
#ifdef __clang__
#define B3_SHUFFLE(x, y, index, argument) __builtin_shufflevector(x, y, B3_EACH_LANE(index, argument))
#else
#define B3_SHUFFLE(x, y, index, argument) __builtin_shuffle(x, y, (__typeof__(x)){B3_EACH_LANE(index, argument)})
#endif
#define B3_EACH_LANE(f, argument) B3_SUFFIXED(B3_EACH_OF_, B3_WIDTH)(f, argument, 0)
#define B3_EACH_OF_4(f, argument, i) f((i), argument), f((i + 1), argument), f((i + 2), argument), f((i + 3), argument)
#define B3_EACH_OF_8(f, argument, i) B3_EACH_OF_4(f, argument, i), B3_EACH_OF_4(f, argument, i + 4)
#define B3_EACH_OF_16(f, argument, i) B3_EACH_OF_8(f, argument, i), B3_EACH_OF_8(f, argument, i + 8)

/* The four bytes of word i, rotated right by n bytes. */
#define B3_ROTATED(i, n) 4 * i + n, 4 * i + (n + 1) % 4, 4 * i + (n + 2) % 4, 4 * i + (n + 3) % 4
/* A quad is four adjacent lanes. This interleaves the low (0) or high (1) halves of the quads of x and y. */
#define B3_INTERLEAVED(i, half) (i % 2 * B3_WIDTH + i / 4 * 4 + 2 * half + i % 4 / 2)
/* These alternate between the even, or the odd, groups of n lanes of x and y. */
#define B3_EVEN_GROUPS(i, n) (i & n ? B3_WIDTH + i - n : i)
#define B3_ODD_GROUPS(i, n) (i & n ? B3_WIDTH + i : i + n)
#define B3_SWAP_GROUPS(rows, n)                                     \
    B3_UNROLLED for (int i = 0; i < B3_WIDTH; i++) {                \
        if (i & n) continue;                                        \
        const B3_WORDS x = rows[i], y = rows[i + n];                \
        rows[i] = B3_SHUFFLE(x, y, B3_EVEN_GROUPS, n);              \
        rows[i + n] = B3_SHUFFLE(x, y, B3_ODD_GROUPS, n);           \
    }
#endif

B3_INLINE B3_TARGET B3_WORDS B3_ROTATE(B3_WORDS words, int bits) {
#if B3_WIDTH < 16
    /* Only AVX-512 has a rotation. Elsewhere, one byte shuffle is cheaper than two shifts. */
    const B3_BYTES bytes = (B3_BYTES)words;
    if (bits == 8) return (B3_WORDS)B3_SHUFFLE(bytes, bytes, B3_ROTATED, 1);
    if (bits == 16) return (B3_WORDS)B3_SHUFFLE(bytes, bytes, B3_ROTATED, 2);
#endif
    return (words >> bits) | (words << (32 - bits));
}

/* Transpose each 4 x 4 matrix that four rows have in one quad. */
B3_INLINE B3_TARGET void B3_TRANSPOSE_QUADS(B3_WORDS rows[4]) {
    B3_UNROLLED for (int pass = 0; pass < 2; pass++) {
        const B3_WORDS a = rows[0], b = rows[1], c = rows[2], d = rows[3];
        rows[0] = B3_SHUFFLE(a, c, B3_INTERLEAVED, 0);
        rows[1] = B3_SHUFFLE(a, c, B3_INTERLEAVED, 1);
        rows[2] = B3_SHUFFLE(b, d, B3_INTERLEAVED, 0);
        rows[3] = B3_SHUFFLE(b, d, B3_INTERLEAVED, 1);
    }
}

B3_INLINE B3_TARGET void B3_TRANSPOSE(B3_WORDS rows[B3_WIDTH]) {
    B3_UNROLLED for (int i = 0; i < B3_WIDTH; i += 4) B3_TRANSPOSE_QUADS(rows + i);
#if B3_WIDTH > 4
    B3_SWAP_GROUPS(rows, 4)
#endif
#if B3_WIDTH > 8
    B3_SWAP_GROUPS(rows, 8)
#endif
}

/* Hash the first B3_WIDTH inputs of `lanes`, each of `blocks` blocks, in a buffer that ends at `stop`.
 *
 * If `root` is B3_ROOT they are whole inputs, and each output is a 16-byte digest. If it is 0 they are consecutive
 * chunks of one input, numbered from `counter`, and each output is a 32-byte chaining value.
 */
B3_TARGET static void B3_SUFFIXED(b3_lanes, B3_WIDTH)(
    const b3_lanes *lanes, uint32_t blocks, const uint8_t *stop, uint32_t root, uint64_t counter
) {
    const B3_WORDS zero = {0};
    B3_WORDS cv[8], lengths, counter_low = zero, counter_high = zero;
    memcpy(&lengths, lanes->lengths, sizeof lengths);
    B3_UNROLLED for (int i = 0; i < 8; i++) cv[i] = zero + B3_IV[i];
    for (int lane = 0; !root && lane < B3_WIDTH; lane++) {
        counter_low[lane] = (uint32_t)(counter + (uint64_t)lane);
        counter_high[lane] = (uint32_t)((counter + (uint64_t)lane) >> 32);
    }
    for (uint32_t block = 0; block < blocks; block++) {
        const uint32_t offset = block * B3_BLOCK;
        const int is_last = block == blocks - 1;
        B3_WORDS m[16], v[16];
        B3_UNROLLED for (int lane = 0; lane < B3_WIDTH; lane++) {
            /* A partial block is read whole and masked. It is copied first only at the end of the buffer. */
            const uint32_t length = is_last ? lanes->lengths[lane] - offset : B3_BLOCK;
            const uint8_t *from = lanes->inputs[lane] + offset;
            uint8_t padded[B3_BLOCK];
            if (__builtin_expect(stop - from < B3_BLOCK, 0)) from = b3_pad(padded, from, length);
            B3_UNROLLED for (int word = 0; word < 16; word += B3_WIDTH) {
                B3_WORDS row, keep;
                memcpy(&row, from + 4 * word, sizeof row);
                memcpy(&keep, B3_KEEP + B3_BLOCK - length + 4 * word, sizeof keep);
                m[word + lane] = row & keep;
            }
        }
        B3_UNROLLED for (int word = 0; word < 16; word += B3_WIDTH) B3_TRANSPOSE(m + word);
        B3_UNROLLED for (int i = 0; i < 8; i++) v[i] = cv[i];
        B3_UNROLLED for (int i = 0; i < 4; i++) v[8 + i] = zero + B3_IV[i];
        v[12] = counter_low;
        v[13] = counter_high;
        v[14] = is_last ? lengths - offset : zero + (uint32_t)B3_BLOCK;
        v[15] = zero + ((block == 0 ? B3_CHUNK_START : 0) | (is_last ? B3_CHUNK_END | root : 0));
        B3_ROUNDS(v, m, B3_ROTATE)
        B3_UNROLLED for (int i = 0; i < 8; i++) cv[i] = v[i] ^ v[i + 8];
    }
    B3_UNROLLED for (int word = 0; word < 8; word += 4) {
        B3_WORDS rows[4] = {cv[word], cv[word + 1], cv[word + 2], cv[word + 3]};
        B3_TRANSPOSE_QUADS(rows);
        B3_UNROLLED for (int lane = 0; lane < B3_WIDTH; lane++)
            memcpy(lanes->outs[lane] + 4 * word, (const uint8_t *)&rows[lane % 4] + lane / 4 * 16, 16);
        if (root) break;
    }
}

#undef B3_WIDTH
#undef B3_TARGET
