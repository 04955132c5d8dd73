/* The arithmetic of slots and generations, for digest.pyx. The reference kernel has their rules. */

#include <stdint.h>
#include <string.h>

static uint16_t crc_table[4][256];

/* CRC-16/XMODEM of each byte, followed by 0 to 3 zero bytes. The polynomial is 0x1021. */
static void fill_crc_table(void) {
    for (unsigned byte = 0; byte < 256; byte++) {
        unsigned crc = byte << 8;
        for (int zeros = 0; zeros < 4; zeros++) {
            for (int bit = 0; bit < 8; bit++) crc = (crc << 1 ^ (crc & 0x8000 ? 0x1021 : 0)) & 0xFFFF;
            crc_table[zeros][byte] = (uint16_t)crc;
        }
    }
}

static inline unsigned slot_of_key(const uint8_t* key, size_t length) {
    const uint8_t* stop = key + length;
    const uint8_t* first = length ? memchr(key, '{', length) : nullptr;
    const uint8_t* last = first ? memchr(first + 1, '}', (size_t)(stop - first - 1)) : nullptr;
    unsigned crc = 0;
    if (last && last > first + 1) {
        key = first + 1;
        stop = last;
    }
    for (; stop - key >= 4; key += 4)
        crc = crc_table[3][crc >> 8 ^ key[0]] ^ crc_table[2][(crc & 255) ^ key[1]]
            ^ crc_table[1][key[2]] ^ crc_table[0][key[3]];
    for (; key < stop; key++) crc = (crc & 255) << 8 ^ crc_table[0][crc >> 8 ^ *key];
    return crc & 0x3FFF;
}

/* Give the token of a digest its place in a generation. Its first `bits` bits stay. The products wrap around. */
static inline void shuffle(uint8_t* digest, int bits, unsigned generation) {
    uint64_t token, mask = ~(uint64_t)0 >> bits;
    memcpy(&token, digest, 8);
    token = __builtin_bswap64(token);
    token = (token & ~mask) | ((token * (1 + generation * 0x9E3779B97F4A7C16ULL) + generation) & mask);
    token = __builtin_bswap64(token);
    memcpy(digest, &token, 8);
}
