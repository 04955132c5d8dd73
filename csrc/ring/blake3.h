/* BLAKE3 truncated to 128 bits, for short input first (BLAKE3 paper, sections 2.1 to 2.5).
 *
 * A single block is compressed by scalar code. Several short inputs of a batch, or several chunks of a long input,
 * are hashed side by side in vector lanes (blake3_lanes.h): 4 with NEON or SSE4.1, 8 with AVX2 and 16 with AVX-512.
 * The width is chosen at run time, so no -march flag is needed.
 * Words are little-endian in memory, as on every machine Sadik runs on.
 *
 * Each extension that includes this header has its own b3_width; set it to b3_width_max() once at import.
 */
#ifndef SADIK_BLAKE3_H
#define SADIK_BLAKE3_H

#include <stddef.h>
#include <stdint.h>
#include <string.h>

#if defined(__BYTE_ORDER__) && __BYTE_ORDER__ != __ORDER_LITTLE_ENDIAN__
#error "blake3.h reads words as they lie in memory: little-endian only"
#endif

#define B3_INLINE static inline __attribute__((always_inline))
#define B3_UNROLLED _Pragma("GCC unroll 16")
#define B3_JOINED(name, suffix) name##suffix
#define B3_SUFFIXED(name, suffix) B3_JOINED(name, suffix)

enum { B3_CHUNK_START = 1, B3_CHUNK_END = 2, B3_PARENT = 4, B3_ROOT = 8, B3_KEYED = 16 };
enum { B3_BLOCK = 64, B3_CHUNK = 1024, B3_DIGEST = 16 };
/* Fewer than B3_LANES_MIN inputs are faster one at a time than in vector lanes. */
enum { B3_LANES_MIN = 3, B3_LANES_MAX = 16 };

/* The first 32 bits of the fractional parts of the square roots of the first eight primes (as SHA-256). */
static const uint32_t B3_IV[8] = {
    0x6A09E667u, 0xBB67AE85u, 0x3C6EF372u, 0xA54FF53Au, 0x510E527Fu, 0x9B05688Cu, 0x1F83D9ABu, 0x5BE0CD19u,
};

/* Row r: which message word stands at each place of round r; each row is the paper's permutation of the row before. */
static const uint8_t B3_ORDER[7][16] = {
    {0, 1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11, 12, 13, 14, 15},
    {2, 6, 3, 10, 7, 0, 4, 13, 1, 11, 12, 5, 9, 14, 15, 8},
    {3, 4, 10, 12, 13, 2, 7, 14, 6, 5, 9, 0, 11, 15, 8, 1},
    {10, 7, 12, 9, 14, 3, 13, 15, 4, 0, 11, 2, 5, 8, 1, 6},
    {12, 13, 9, 11, 15, 10, 14, 8, 7, 2, 5, 3, 0, 1, 6, 4},
    {9, 14, 11, 5, 8, 12, 15, 1, 13, 3, 0, 10, 2, 6, 4, 7},
    {11, 15, 5, 0, 1, 9, 8, 6, 14, 10, 2, 12, 3, 4, 7, 13},
};

/* The quarter-round and the seven rounds, for a state `v` and a message `m` of either words or vectors. The message
   word is added first, because that sum does not wait for the previous step. */
#define B3_G(v, a, b, c, d, x, y, rotate) \
    v[a] = v[a] + x + v[b];               \
    v[d] = rotate(v[d] ^ v[a], 16);       \
    v[c] += v[d];                         \
    v[b] = rotate(v[b] ^ v[c], 12);       \
    v[a] = v[a] + y + v[b];               \
    v[d] = rotate(v[d] ^ v[a], 8);        \
    v[c] += v[d];                         \
    v[b] = rotate(v[b] ^ v[c], 7);

#define B3_ROUNDS(v, m, rotate)                                   \
    B3_UNROLLED for (int r = 0; r < 7; r++) {                     \
        const uint8_t *order = B3_ORDER[r];                       \
        B3_G(v, 0, 4, 8, 12, m[order[0]], m[order[1]], rotate)    \
        B3_G(v, 1, 5, 9, 13, m[order[2]], m[order[3]], rotate)    \
        B3_G(v, 2, 6, 10, 14, m[order[4]], m[order[5]], rotate)   \
        B3_G(v, 3, 7, 11, 15, m[order[6]], m[order[7]], rotate)   \
        B3_G(v, 0, 5, 10, 15, m[order[8]], m[order[9]], rotate)   \
        B3_G(v, 1, 6, 11, 12, m[order[10]], m[order[11]], rotate) \
        B3_G(v, 2, 7, 8, 13, m[order[12]], m[order[13]], rotate)  \
        B3_G(v, 3, 4, 9, 14, m[order[14]], m[order[15]], rotate)  \
    }

/* ---- one block ---- */

B3_INLINE uint32_t b3_rotate(uint32_t word, int bits) { return (word >> bits) | (word << (32 - bits)); }

/* Replace the chaining value `cv` by the first half of the compression's output. */
static void b3_compress(uint32_t cv[8], const uint8_t *block, uint32_t length, uint64_t counter, uint32_t flags) {
    uint32_t m[16];
    uint32_t v[16];
    memcpy(m, block, sizeof m);
    memcpy(v, cv, 32);
    memcpy(v + 8, B3_IV, 16);
    v[12] = (uint32_t)counter;
    v[13] = (uint32_t)(counter >> 32);
    v[14] = length;
    v[15] = flags;
    B3_ROUNDS(v, m, b3_rotate)
    B3_UNROLLED for (int i = 0; i < 8; i++) cv[i] = v[i] ^ v[i + 8];
}

/* Copy a partial block to `padded`, fill the rest with zeros, and return `padded`. */
static inline const uint8_t *b3_pad(uint8_t padded[B3_BLOCK], const uint8_t *input, size_t length) {
    memset(padded, 0, B3_BLOCK);
    if (length) memcpy(padded, input, length);
    return padded;
}

/* ---- vector lanes ---- */

/* Inputs of at most one chunk that have the same number of blocks, and where their hashes go. */
typedef struct {
    int count;
    uint32_t lengths[B3_LANES_MAX];
    const uint8_t *inputs[B3_LANES_MAX];
    uint8_t *outs[B3_LANES_MAX];
} b3_lanes;

/* 64 bytes of ones, 64 of zeros: read from place 64 - n it keeps the first n bytes of a block. */
static const uint8_t B3_KEEP[128] = {
#define B3_ONES 255, 255, 255, 255, 255, 255, 255, 255, 255, 255, 255, 255, 255, 255, 255, 255
    B3_ONES, B3_ONES, B3_ONES, B3_ONES,
#undef B3_ONES
};

#if defined(__x86_64__)

#define B3_NAME_OF_4_LANES "sse4.1"
#define B3_WIDTH 4
#define B3_TARGET __attribute__((target("sse4.1")))
#include "blake3_lanes.h"
#define B3_WIDTH 8
#define B3_TARGET __attribute__((target("avx2")))
#include "blake3_lanes.h"
#define B3_WIDTH 16
#define B3_TARGET __attribute__((target("avx512f")))
#include "blake3_lanes.h"
#define B3_LANES_OF(width) (width == 16 ? b3_lanes16 : width == 8 ? b3_lanes8 : b3_lanes4)

static inline int b3_width_max(void) {
    __builtin_cpu_init();
    /* VBMI2 is not used. It excludes the CPUs before Ice Lake, which lower their clock rate for AVX-512. */
    if (__builtin_cpu_supports("avx512f") && __builtin_cpu_supports("avx512vbmi2")) return 16;
    if (__builtin_cpu_supports("avx2")) return 8;
    return __builtin_cpu_supports("sse4.1") ? 4 : 1;
}

#else

#define B3_NAME_OF_4_LANES "neon"
#define B3_WIDTH 4
#define B3_TARGET
#include "blake3_lanes.h"
#define B3_LANES_OF(width) b3_lanes4

static inline int b3_width_max(void) {
#ifdef __ARM_NEON
    return 4;
#else
    return 1;
#endif
}

#endif

/* The number of lanes in use; 1 means scalar code only. */
static int b3_width = 1;

/* Hash the 1 to b3_width inputs of `lanes`, in the narrowest vectors that hold them, and empty it. The other
   arguments are those of b3_lanes4. */
static inline void b3_flush(b3_lanes *lanes, uint32_t blocks, const uint8_t *stop, uint32_t root, uint64_t counter) {
    const int width = lanes->count > 8 ? 16 : lanes->count > 4 ? 8 : 4;
    uint8_t unused[32];
    for (int lane = lanes->count; lane < width; lane++) {
        lanes->inputs[lane] = lanes->inputs[0];
        lanes->lengths[lane] = lanes->lengths[0];
        lanes->outs[lane] = unused;
    }
    B3_LANES_OF(width)(lanes, blocks, stop, root, counter);
    lanes->count = 0;
}

B3_INLINE void b3_add(b3_lanes *lanes, const uint8_t *input, uint32_t length, uint8_t *out) {
    const int lane = lanes->count++;
    lanes->inputs[lane] = input;
    lanes->lengths[lane] = length;
    lanes->outs[lane] = out;
}

/* ---- any input ---- */

/* The chaining value of one chunk of at most 1024 bytes; `last` is B3_ROOT when it is the whole input, else 0. */
B3_INLINE void b3_keyed_chunk(
    const void *key, uint32_t mode, const uint8_t *input, size_t length, uint64_t counter, uint32_t last, uint32_t cv[8]
) {
    uint32_t start = mode | B3_CHUNK_START;
    memcpy(cv, key, 32);
    while (length > B3_BLOCK) {
        b3_compress(cv, input, B3_BLOCK, counter, start);
        start = mode;
        input += B3_BLOCK;
        length -= B3_BLOCK;
    }
    uint8_t padded[B3_BLOCK];
    if (length < B3_BLOCK) input = b3_pad(padded, input, length);
    b3_compress(cv, input, (uint32_t)length, counter, start | B3_CHUNK_END | last);
}

static void b3_chunk(const uint8_t *input, size_t length, uint64_t counter, uint32_t last, uint32_t cv[8]) {
    b3_keyed_chunk(B3_IV, 0, input, length, counter, last, cv);
}

/* The keyed hash of at most two chunks, which is enough for a causal context. */
static inline void b3_keyed(const uint8_t key[32], const uint8_t *input, size_t length, uint32_t cv[8]) {
    uint32_t children[16];
    if (length <= B3_CHUNK) {
        b3_keyed_chunk(key, B3_KEYED, input, length, 0, B3_ROOT, cv);
        return;
    }
    b3_keyed_chunk(key, B3_KEYED, input, B3_CHUNK, 0, 0, children);
    b3_keyed_chunk(key, B3_KEYED, input + B3_CHUNK, length - B3_CHUNK, 1, 0, children + 8);
    memcpy(cv, key, 32);
    b3_compress(cv, (const uint8_t *)children, B3_BLOCK, 0, B3_KEYED | B3_PARENT | B3_ROOT);
}

/* The chaining value of two children, written over the left one. */
static void b3_parent(uint32_t left[8], const uint32_t right[8], uint32_t last) {
    uint32_t block[16];
    memcpy(block, left, 32);
    memcpy(block + 8, right, 32);
    memcpy(left, B3_IV, 32);
    b3_compress(left, (const uint8_t *)block, B3_BLOCK, 0, B3_PARENT | last);
}

/* More than one chunk: whole subtrees wait on a stack, one for each bit of the number of chunks seen, and are
   joined as that number carries. The last chunk never goes on it, so no join but the final one can be the root. */
static void b3_tree(const uint8_t *input, size_t length, uint32_t root[8]) {
    /* A 64-bit length allows at most 2**54 chunks, which are pushed one at a time. */
    uint32_t stack[56][8];
    uint32_t last[8];
    int depth = 0;
    uint64_t chunks = 0;
    while (length > B3_CHUNK) {
        uint32_t ready[B3_LANES_MAX][8];
        const size_t before_last = (length - 1) / B3_CHUNK;
        const int count = before_last < (size_t)b3_width ? (int)before_last : b3_width;
        if (count >= B3_LANES_MIN) {
            b3_lanes lanes;
            lanes.count = 0;
            for (int i = 0; i < count; i++) b3_add(&lanes, input + i * B3_CHUNK, B3_CHUNK, (uint8_t *)ready[i]);
            b3_flush(&lanes, B3_CHUNK / B3_BLOCK, input + length, 0, chunks);
        } else {
            for (int i = 0; i < count; i++) b3_chunk(input + i * B3_CHUNK, B3_CHUNK, chunks + i, 0, ready[i]);
        }
        for (int i = 0; i < count; i++) {
            memcpy(stack[depth++], ready[i], 32);
            for (uint64_t carry = ++chunks; (carry & 1) == 0; carry >>= 1) {
                depth--;
                b3_parent(stack[depth - 1], stack[depth], 0);
            }
        }
        input += (size_t)count * B3_CHUNK;
        length -= (size_t)count * B3_CHUNK;
    }
    b3_chunk(input, length, chunks, 0, last);
    while (depth > 1) {
        depth--;
        b3_parent(stack[depth], last, 0);
        memcpy(last, stack[depth], 32);
    }
    b3_parent(stack[0], last, B3_ROOT);
    memcpy(root, stack[0], 32);
}

/* The first 16 bytes of BLAKE3 of any input. `input` may be NULL when `length` is 0. */
static inline void b3_digest(const uint8_t *input, size_t length, uint8_t out[B3_DIGEST]) {
    uint32_t cv[8];
    if (length <= B3_CHUNK)
        b3_chunk(input, length, 0, B3_ROOT, cv);
    else
        b3_tree(input, length, cv);
    memcpy(out, cv, B3_DIGEST);
}

/* ---- a batch of inputs ---- */

/* Inputs that wait until a vector is full, grouped by their number of blocks. All lie in one buffer. */
typedef struct {
    const uint8_t *stop;
    b3_lanes groups[B3_CHUNK / B3_BLOCK];
} b3_batch;

/* Start a batch in a buffer that ends at `stop`. */
static inline void b3_batch_start(b3_batch *batch, const uint8_t *stop) {
    batch->stop = stop;
    for (int i = 0; i < B3_CHUNK / B3_BLOCK; i++) batch->groups[i].count = 0;
}

/* Write the digest of an input to `out`, at the latest in b3_batch_finish. */
B3_INLINE void b3_batch_add(b3_batch *batch, const uint8_t *input, size_t length, uint8_t *out) {
    if (length > B3_CHUNK || b3_width == 1) {
        b3_digest(input, length, out);
        return;
    }
    const uint32_t blocks = length ? (uint32_t)((length - 1) / B3_BLOCK) + 1 : 1;
    b3_lanes *lanes = &batch->groups[blocks - 1];
    b3_add(lanes, input, (uint32_t)length, out);
    if (lanes->count == b3_width) b3_flush(lanes, blocks, batch->stop, B3_ROOT, 0);
}

static inline void b3_batch_finish(b3_batch *batch) {
    for (uint32_t blocks = 1; blocks <= B3_CHUNK / B3_BLOCK; blocks++) {
        b3_lanes *lanes = &batch->groups[blocks - 1];
        if (lanes->count >= B3_LANES_MIN) b3_flush(lanes, blocks, batch->stop, B3_ROOT, 0);
        for (int i = 0; i < lanes->count; i++) b3_digest(lanes->inputs[i], lanes->lengths[i], lanes->outs[i]);
    }
}

#endif
